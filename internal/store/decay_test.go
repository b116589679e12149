package store

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest/tier"
)

// decay is some copies that follow an owner while their disks decay. The owner's copy only makes the history and tells
// the truth: repairs come from the others. Each block number is spared in one copy, so every block has a good copy.
type decay struct {
	*owner
	copies []*decayingCopy
	sound  bool // nothing is damaged in this run
}

type decayingCopy struct {
	*Store
	crash *vfstest.Crash
	at    int // how many messages it has applied

	cutIn int    // operations until the power is cut; 0: never
	image string // what the cut has left

	fork      *Fork
	forkModel *model

	oldSums map[uint64]bool // the block numbers that were given an earlier checksum
}

func TestDecayingCopiesRepairEachOther(t *testing.T) {
	tier.Medium(t)
	eachSeed(t, 24, func(t *testing.T, seed uint64, rng *rand.Rand) {
		d := &decay{owner: newOwner(t, rng, create1(t, vfs.OS(), newDir(t)), newModel()), sound: seed%5 == 2}
		d.must(d.r.Trash().SetRetention(time.Hour))
		for range 2 + seed%2 {
			c := &decayingCopy{oldSums: map[uint64]bool{}}
			dir := newDir(t)
			c.Store = inTurn(create1(t, d.newDisk(c, dir), dir))
			d.must(c.Trash().SetRetention(time.Hour))
			d.copies = append(d.copies, c)
		}
		for range 3 {
			for range 40 {
				d.step()
				d.act(anyOf(rng, d.copies))
			}
			d.heal()
		}
		for _, c := range d.copies {
			d.dropFork(c)
		}
	})
}

func (d *decay) newDisk(c *decayingCopy, dir string) vfs.FS {
	rng := rand.New(rand.NewPCG(d.rng.Uint64(), 0))
	c.crash = vfstest.NewCrash(vfs.OS(), func(vfstest.Op) {
		if c.cutIn--; c.cutIn == 0 {
			c.image = newDir(d.t)
			if err := c.crash.Image(dir, c.image, rng); err != nil {
				d.t.Error(err)
			}
		}
	})
	return c.crash
}

// act does some things to a copy, and may cut its power at any of their file operations.
func (d *decay) act(c *decayingCopy) {
	for n := d.rng.IntN(4); n > 0 && !d.sound; n-- {
		d.damage(c)
	}
	if d.rng.IntN(8) == 0 {
		c.cutIn = 1 + d.rng.IntN(60)
	}
	for range 3 {
		switch roll := d.rng.IntN(12); {
		case roll < 4:
			d.follow(c, len(d.j.messages)-d.rng.IntN(3))
		case roll < 6:
			compactAnyhow(d.t, c.Store, d.rng)
		case roll < 8:
			for _, damage := range d.readAll(c.Store, d.modelOf(c)) {
				d.repair(c, damage, anyOf(d.rng, d.copies))
			}
		case roll < 9:
			for _, damage := range scrubAll(d.t, c.Store, CheckOptions{}, nil).Damage {
				d.repair(c, damage, anyOf(d.rng, d.copies))
			}
		case roll < 10:
			mustCheckpoint(d.t, c.Store)
		case roll < 11 && c.fork == nil:
			d.startFork(c)
		case c.fork != nil:
			d.readAll(c.fork.store, c.forkModel)
		}
	}
	if c.cutIn = 0; c.image != "" || d.rng.IntN(16) == 0 {
		d.restart(c)
	}
	for _, damage := range c.Integrity().Damaged() {
		for block := range damage.Blocks.All() {
			if number := c.layers.byID[damage.Layer].blockNumber(damage.Index, block); !d.mayDamage(c, number) {
				d.t.Fatalf("a false alarm for block %d: %+v", number, damage)
			}
		}
	}
}

func (d *decay) mayDamage(c *decayingCopy, number uint64) bool {
	return !d.sound && d.copies[number%uint64(len(d.copies))] != c
}

func (d *decay) modelOf(c *decayingCopy) *model {
	if c.at == 0 {
		return d.first
	}
	return d.j.states[c.at-1]
}

// follow applies at least some number of messages.
func (d *decay) follow(c *decayingCopy, messages int) {
	for c.at < messages {
		c.at = stepEnd(d.j.messages, c.at, 1)
	}
	d.must(replaySteps(c.Store, d.j.messages[:c.at], 1+d.rng.IntN(4)))
}

// damage flips, zeroes, misplaces or reverts a random block or its checksum.
func (d *decay) damage(c *decayingCopy) {
	l, number, ok := d.anyBlock(c)
	if !ok || !d.mayDamage(c, number) {
		return
	}
	data, sum := d.rawBlock(l, number)
	from, other, _ := d.anyBlock(c)
	otherData, otherSum := d.rawBlock(from, other)
	switch earlier := d.earlierBlock(number); d.rng.IntN(8) {
	case 0:
		data[d.rng.IntN(BlockSize)] ^= 1 << d.rng.IntN(8)
	case 1:
		clear(data[d.rng.IntN(8)*512:])
	case 2:
		data = otherData
	case 3:
		data = earlier
	case 4:
		sum ^= 1 << d.rng.IntN(32)
	case 5:
		sum = noChecksum
	case 6:
		data, sum = otherData, otherSum
		c.oldSums[number] = c.oldSums[number] || other == number
	case 7:
		sum, c.oldSums[number] = ChecksumOf(number, earlier), true
	}
	if sum == ChecksumOf(number, data) {
		return // a known limit: a block and its checksum that are reverted together are found only by comparing copies
	}
	_, dataErr := l.file.WriteAt(data, int64(number*BlockSize))
	_, sumErr := l.sums.file.WriteAt(binary.LittleEndian.AppendUint32(nil, uint32(sum)), int64(number*checksumSize))
	d.must(errors.Join(dataErr, sumErr, l.file.Sync(), l.sums.sync()))
}

// anyBlock returns a random allocated block, whether something shows it or not.
func (d *decay) anyBlock(c *decayingCopy) (l *layer, number uint64, ok bool) {
	for range 8 * min(1, len(c.layers.byID)) {
		l = c.layers.byID[anyOf(d.rng, slices.Sorted(maps.Keys(c.layers.byID)))]
		var numbers []uint64
		for index := range l.objects.count {
			for block := range (storedObject{l, index}).allocated().All() {
				numbers = append(numbers, l.blockNumber(index, block))
			}
		}
		if len(numbers) > 0 {
			return l, anyOf(d.rng, numbers), true
		}
	}
	return nil, 0, false
}

func (d *decay) rawBlock(l *layer, number uint64) ([]byte, Checksum) {
	data, sum := make([]byte, BlockSize), make([]Checksum, 1)
	if l != nil {
		_, err := l.file.ReadAt(data, int64(number*BlockSize))
		d.must(errors.Join(err, l.sums.sync(), l.readChecksums(0, number, sum)))
	}
	return data, sum[0]
}

// earlierBlock returns what some image held in a block not long ago.
func (d *decay) earlierBlock(number uint64) []byte {
	data, then := make([]byte, BlockSize), anyOf(d.rng, d.j.states[max(0, len(d.j.states)-12):])
	if len(then.images) > 0 {
		old := then.images[anyOf(d.rng, slices.Sorted(maps.Keys(then.images)))].data
		copy(data, old[min(number*BlockSize, uint64(len(old))):])
	}
	return data
}

// readAll reads each block of the images and snapshots, demands the model's bytes, and returns the damage that it met.
func (d *decay) readAll(r *Store, m *model) (damage []Damage) {
	read := func(what View, readAt func([]byte, int64) (int, error), want []byte) {
		for off := 0; off < len(want); off += BlockSize {
			got := make([]byte, min(BlockSize, len(want)-off))
			_, err := readAt(got, int64(off))
			if met := r.Integrity().DamageOf(err); met != nil {
				damage = append(damage, met...)
			} else if err != nil || !bytes.Equal(got, want[off:][:len(got)]) {
				d.t.Fatalf("block %d of %v has wrong bytes, or: %v", off/BlockSize, what, err)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(m.images)) {
		img, _ := r.Image(id)
		shown := m.shownFor(id)
		read(View{Image: id}, img.ReadAt, shown.data[:shown.size])
		for _, want := range m.images[id].snapshots {
			read(View{id, want.id}, r.catalogue.snapshots[want.id].ReadAt, want.data[:want.size])
		}
	}
	return damage
}

// repair asks a copy for damaged blocks by all their names, and waits for nothing.
func (d *decay) repair(c *decayingCopy, damage Damage, source *decayingCopy) {
	ended, cancel := context.WithCancel(d.t.Context())
	cancel()
	for _, s := range c.Integrity().ShownBy(damage) {
		offer, err := source.Integrity().Offer(s.Layer, s.Index, s.Blocks, OfferOptions{Depth: ReadData})
		if err != nil && source.at != c.at {
			continue // it has no such layer or object at its position
		}
		d.must(err)
		// A known limit: an earlier checksum matches a copy that is ahead, if the block returns to those bytes there.
		for block := range s.Blocks.All() {
			if offer.Version > s.Version && c.oldSums[s.Index*s.ObjectSize/BlockSize+block] {
				offer = offer.Only(offer.Blocks.Except(BlockRange(block, block+1)))
			}
		}
		_, err = c.Integrity().Repair(ended, sameHistory(c.Store), offer)
		d.must(err)
	}
}

func (d *decay) startFork(c *decayingCopy) {
	from, until, ok := d.moment(c.Store)
	if !ok {
		return
	}
	f, err := c.Fork(newDir(d.t), cloneIdentity(), from, until)
	d.must(err)
	for _, m := range d.j.messages {
		d.must(f.Replay(m))
	}
	d.must(f.FinishReplay())
	c.fork, c.forkModel = f, d.j.at(d.first, until).forked(until)
}

func (d *decay) dropFork(c *decayingCopy) {
	if c.fork != nil {
		d.must(c.fork.Discard())
		c.fork = nil
	}
}

// restart opens a copy again after a kill or a power cut, and compares its unproven blocks with the owner's.
func (d *decay) restart(c *decayingCopy) {
	d.dropFork(c)
	d.must(c.Close())
	fsys, dir := vfs.FS(c.crash), cmp.Or(c.image, c.dir)
	if c.image != "" {
		fsys, c.image = d.newDisk(c, dir), ""
	}
	c.Store = inTurn(reopen(d.t, fsys, dir))
	d.follow(c, c.at)
	c.FinishRecovery()
	d.follow(c, len(d.j.messages))
	d.eachName(c, ReadUnproven, func(s Showing, ours, truth Offer) {
		var wrong BlockSet
		for i, b := range slices.Collect(ours.All()) {
			if b.State == BlockUnproven && b.Sum != truth.Sums[i] {
				// A known limit: replay cannot tell damage from a torn write in a block that it covers only in part.
				if wrong.Add(b.Block); !d.mayDamage(c, s.Index*s.ObjectSize/BlockSize+b.Block) {
					d.t.Fatalf("block %d of %+v is wrong, and was never damaged", b.Block, s)
				}
			}
		}
		_, proveErr := c.Integrity().Prove(ours.Only(ours.Blocks.Except(wrong)))
		_, err := c.Integrity().Overrule(d.t.Context(), truth.Only(wrong))
		d.must(errors.Join(proveErr, err))
	})
	mustCheckpoint(d.t, c.Store)
}

// eachName calls f with a copy's and the owner's offer of all that the copy stores. It has caught up.
func (d *decay) eachName(c *decayingCopy, depth Depth, f func(s Showing, ours, truth Offer)) {
	in := c.Integrity()
	for at, ok := in.Next(Cursor{}); ok; at, ok = in.Next(at) {
		for _, s := range in.Names(at) {
			ours, ourErr := in.Offer(s.Layer, s.Index, s.Blocks, OfferOptions{Depth: depth})
			truth, err := d.r.Integrity().Offer(s.Layer, s.Index, s.Blocks, OfferOptions{Depth: ReadData})
			if d.must(errors.Join(ourErr, err)); ours.Version != truth.Version || ours.Owner != truth.Owner {
				d.t.Fatalf("%+v has version %v and owner %d at the owner", s, truth.Version, truth.Owner)
			}
			f(s, ours, truth)
		}
	}
}

// heal scrubs each copy while it merges, repairs it from the others, and demands that it is whole.
func (d *decay) heal() {
	for _, c := range d.copies {
		d.follow(c, len(d.j.messages))
	}
	for _, c := range d.copies {
		scrubAll(d.t, c.Store, CheckOptions{}, func() {
			if d.rng.IntN(8) == 0 {
				_, err := c.Compactor().Compact(d.t.Context())
				d.must(err)
			}
		})
		for _, source := range d.copies {
			for _, damage := range c.Integrity().Damaged() {
				d.repair(c, damage, source)
			}
		}
		if left := c.Integrity().Damaged(); left != nil {
			d.t.Fatalf("not repaired: %+v", left)
		}
		d.eachName(c, ReadAll, func(s Showing, ours, truth Offer) {
			if !slices.Equal(ours.States, truth.States) || !slices.Equal(ours.Sums, truth.Sums) {
				d.t.Fatalf("%+v has the states %v after a scrub, or other checksums than the owner's", s, ours.States)
			}
		})
		d.j.now.check(d.t, c.Store)
	}
}
