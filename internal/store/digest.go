package store

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math/bits"
	"slices"
	"sync"

	"tidemark/events"
)

// ObjectDigest holds the digests of an object as a view shows it at one instant.
type ObjectDigest struct {
	Version events.Position `json:"version"`
	// AtLeast and AtMost bound the entries in the content: all up to AtLeast, and none after AtMost.
	AtLeast events.Position `json:"at_least"`
	AtMost  events.Position `json:"at_most"`
	Content Digest          `json:"content"`          // [ContentDigest] of Blocks
	Blocks  []Digest        `json:"blocks,omitempty"` // that of a bad block matches no content
	// Good, Unproven and Bad hold the blocks in each state. The other blocks are holes.
	Good     BlockSet `json:"good,omitempty"`
	Unproven BlockSet `json:"unproven,omitempty"`
	Bad      BlockSet `json:"bad,omitempty"`
	// Read is how many bytes of data were read for it.
	Read uint64 `json:"-"`
}

// State returns the state of a block.
func (d *ObjectDigest) State(block uint64) BlockState {
	switch {
	case d.Bad.Has(block):
		return BlockBad
	case d.Unproven.Has(block):
		return BlockUnproven
	case d.Good.Has(block):
		return BlockGood
	}
	return BlockHole
}

// Brief returns d without what it says about single blocks.
func (d *ObjectDigest) Brief() ObjectDigest {
	return ObjectDigest{Version: d.Version, AtLeast: d.AtLeast, AtMost: d.AtMost, Content: d.Content}
}

// badDigest returns the digest of a bad block.
func badDigest() (d Digest) {
	for i := range d {
		d[i] = 0xff
	}
	return d
}

const (
	// groupBlocks is how many neighbouring blocks are read and remembered together: one word of a bitmap.
	groupBlocks = 64
	// groupsKept is how many groups a [Digester] remembers at least, and half of how many at most. Each takes 1 KiB.
	groupsKept = 4096
)

// Digester computes the digests of objects as views show them, and checks what it reads. It remembers the digests of
// the stored blocks that it has used last. So a caller that takes one index in all views before the next reads each
// stored block once, however many views show it, and however the layers are merged. It records no damage.
//
// A Digester serves one comparison, since it does not notice what a disk does to the blocks that it remembers. It is
// safe for concurrent use, and serves only replicas below [events.LevelDigests].
type Digester struct {
	reader *Reader

	mu            sync.Mutex
	recent, older map[groupKey]*groupDigests
}

// groupKey names a group of blocks in a layer's file. An allocated block changes only with its object's version in that
// layer, or by a repair.
type groupKey struct {
	file        uint32
	version     events.Position
	index, word uint64
}

// groupDigests describes the blocks of a group that were read. It has none that are bad, so that their repair is
// noticed. It is not changed once it is remembered.
type groupDigests struct {
	good, unproven uint64
	digests        [groupBlocks]Digest
}

// Digest atomically reads an object's version and the digests of its applied data as a view shows them, without staged
// data. An object beyond the view's end has version 0 and reads as zeroes. It fails with [ErrNotFound] for an unknown
// view, but not for bad blocks.
//
// After a crash, the files may be ahead of the versions. The result is then reliable only once the store has replayed
// everything that it had applied before.
func (d *Digester) Digest(v View, index uint64) (ObjectDigest, error) {
	r := d.reader
	out := ObjectDigest{AtLeast: r.progress.currentApplied().Position}
	err := r.withView(v, index, func(l *layer) error {
		r.core.mu.RLock()
		out.AtMost = r.progress.stepEnd
		r.core.mu.RUnlock()
		return d.digest(l, index, &out)
	})
	if err != nil {
		return ObjectDigest{}, fmt.Errorf("digest of object %d of %v: %w", index, v, err)
	}
	return out, nil
}

// Forget makes the Digester read the objects with an index again.
func (d *Digester) Forget(index uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	ofIndex := func(key groupKey, _ *groupDigests) bool { return key.index == index }
	maps.DeleteFunc(d.recent, ofIndex)
	maps.DeleteFunc(d.older, ofIndex)
}

// digest fills out with an object's version, and with the digest and the state of each block, as a read of the layer
// top sees them. The blocks are handled in groups of 64, one word of a bitmap. A block is read from its file only if
// the Digester does not remember its digest.
func (d *Digester) digest(top *layer, index uint64, out *ObjectDigest) error {
	out.Blocks = make([]Digest, top.objectSize/BlockSize)
	if index >= top.objects.count {
		return nil
	}
	out.Version = top.version(index)
	words := len(top.objects.full.words)
	out.Good = make(BlockSet, words)
	out.Unproven = make(BlockSet, words)
	out.Bad = make(BlockSet, words)

	reading := groupReader{index: index}
	for _, part := range top.locate(index, top.objects.full.words) {
		l := part.layer
		for word, wanted := range part.blocks {
			if wanted == 0 {
				continue
			}
			key := groupKey{file: l.number, version: l.objects.version(index), index: index, word: uint64(word)}
			group, err := reading.complete(d.recall(key), l, key.word, wanted)
			if err != nil {
				return err
			}
			d.remember(key, group)
			out.addGroup(key.word, wanted, group)
		}
	}
	out.Content = ContentDigest(out.Blocks)
	out.Read = reading.bytes
	return nil
}

// addGroup adds to d the digests and states of some blocks from one group of 64. word is the group's number within the
// object, and wanted has a bit for each block to add. A wanted block that the group lists as neither good nor unproven
// is bad.
func (d *ObjectDigest) addGroup(word, wanted uint64, group *groupDigests) {
	bad := wanted &^ (group.good | group.unproven)
	d.Good[word] |= wanted & group.good
	d.Unproven[word] |= wanted & group.unproven
	d.Bad[word] |= bad
	for ; wanted != 0; wanted &= wanted - 1 {
		i := uint64(bits.TrailingZeros64(wanted))
		block := word*groupBlocks + i
		d.Blocks[block] = group.digests[i]
		if bad&(1<<i) != 0 {
			d.Blocks[block] = badDigest()
		}
	}
}

// recall returns what is remembered of a group, or nil.
func (d *Digester) recall(key groupKey) *groupDigests {
	d.mu.Lock()
	defer d.mu.Unlock()
	return cmp.Or(d.recent[key], d.older[key])
}

// remember caches the digests of a group of blocks. The cache has two generations: when the map recent is full, it
// becomes the map older, and the previous older one is forgotten.
func (d *Digester) remember(key groupKey, group *groupDigests) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.recent == nil || len(d.recent) == groupsKept {
		d.older, d.recent = d.recent, map[groupKey]*groupDigests{}
	}
	d.recent[key] = group
}

// groupReader reads groups of the objects with one index.
type groupReader struct {
	index  uint64
	buffer []byte
	bytes  uint64 // read so far
}

// complete returns the digests of a group of 64 blocks in the layer l. word is the group's number within the object,
// and wanted has a bit for each block that is needed. known holds the digests that were computed earlier, or is nil,
// and is not modified. Only the wanted blocks that known lacks are read. Bad blocks are left out of the result.
func (r *groupReader) complete(known *groupDigests, l *layer, word, wanted uint64) (*groupDigests, error) {
	if known != nil {
		wanted &^= known.good | known.unproven
		if wanted == 0 {
			return known, nil
		}
	}
	group := &groupDigests{}
	if known != nil {
		*group = *known
	}
	var checks [groupBlocks]BlockCheck
	for from, to := range (BlockSet{wanted}).Runs() {
		size := int(to-from) * BlockSize
		r.buffer = slices.Grow(r.buffer[:0], size)[:size]
		if err := l.inspect(r.index, word*groupBlocks+from, r.buffer, checks[from:to]); err != nil {
			return nil, err
		}
		r.bytes += uint64(len(r.buffer))
		for i := from; i < to; i++ {
			switch checks[i].State {
			case BlockGood:
				group.good |= 1 << i
			case BlockUnproven:
				group.unproven |= 1 << i
			default:
				continue
			}
			group.digests[i] = digestOf(r.buffer[(i-from)*BlockSize:][:BlockSize])
		}
	}
	return group, nil
}

// ObjectsOf yields, in ascending order and beginning at from, the index of each object that was ever changed in at
// least one of the views. With each index it yields which views have that object, as indices into views. An unknown
// view has no objects.
func (r *Reader) ObjectsOf(views []View, from uint64) iter.Seq2[uint64, []int] {
	find := func(v View, from uint64) uint64 {
		if index, ok, err := r.NextObject(v, from); ok && err == nil {
			return index
		}
		return ObjectsMax
	}
	return func(yield func(uint64, []int) bool) {
		next := make([]uint64, len(views))
		for i, v := range views {
			next[i] = find(v, from)
		}
		for len(next) > 0 {
			index := slices.Min(next)
			if index == ObjectsMax {
				return
			}
			var having []int
			for i, v := range views {
				if next[i] == index {
					having = append(having, i)
					next[i] = find(v, index+1)
				}
			}
			if !yield(index, having) {
				return
			}
		}
	}
}
