package store

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// crasher applies a history on a filesystem that takes crash images at chosen
// operations, each with the mark that the store had committed then.
type crasher struct {
	t      *testing.T
	rng    *rand.Rand
	dir    string // of the store
	crash  *vfstest.Crash
	r      *Store
	images []crashImage
	every  int
	nested func() // called in a sync, once
	// reached is how far the messages may have been applied, also before the store was opened.
	reached events.Position
	decays  bool // blocks are damaged now and then
}

type crashImage struct {
	dir     string
	mark    events.Mark
	reached events.Position
	decays  bool
	at      string
}

// inTurn has a store sync one file after the other, so that where it crashes follows from the seed.
func inTurn(r *Store) *Store {
	r.syncLimit = 1
	return r
}

func (c *crasher) before(op vfstest.Op) {
	if c.r == nil {
		return
	}
	if nested := c.nested; op.Kind == vfstest.OpSync && nested != nil {
		c.nested = nil
		nested()
	}
	// A layer in dozens of files is synced as often in each checkpoint: the first one stands for all.
	synced := op.Kind == vfstest.OpSync && filepath.Ext(op.Name) == layerSuffix
	if c.rng.IntN(c.every) == 0 || synced && c.rng.IntN(4) == 0 {
		c.take(fmt.Sprintf("%v %d of %s", op.Kind, op.Nth, filepath.Base(op.Name)))
	}
}

func (c *crasher) take(at string) {
	dir := filepath.Join(sitetest.MemoryFolder(c.t), "r")
	if err := c.crash.Image(c.dir, dir, c.rng); err != nil {
		c.t.Fatal(err)
	}
	mark, _ := c.r.Committed()
	c.images = append(c.images, crashImage{dir, mark, c.reached, c.decays, at})
}

// run applies the messages after the applied ones, several at once, with checkpoints between and during them. It stops
// at the first error.
func (c *crasher) run(messages []events.JournalMessage) error {
	next := 0
	step := func() error {
		from, applied := next, c.r.Applied()
		for next < len(messages) && c.r.Applied() == applied {
			next = stepEnd(messages, next, 1+c.rng.IntN(5))
			before := c.reached
			c.reached = max(before, messages[next-1].Ends().Position)
			if err := replaySteps(c.r, messages[from:next], next-from); err != nil {
				return err
			}
			if c.r.Applied().Position >= before {
				c.r.FinishRecovery()
			}
		}
		return nil
	}
	for next < len(messages) {
		if err := step(); err != nil {
			return err
		}
		if c.decays && !c.r.Recovering() && c.rng.IntN(4) == 0 {
			c.decay()
		}
		var nestedErr error
		goOn := func() {
			if c.canApply() {
				nestedErr = errors.Join(step(), step())
			}
		}
		if c.rng.IntN(2) == 0 { // go on applying while compaction makes its checkpoint
			c.nested = goOn
		}
		err := c.compact()
		c.nested = nil
		if err := errors.Join(err, nestedErr); err != nil {
			return err
		}
		if c.rng.IntN(5) > 0 {
			continue
		}
		began := c.r.Applied()
		if c.rng.IntN(2) == 0 { // go on applying while the checkpoint syncs
			c.nested = goOn
		}
		mark, err := c.r.Checkpoint(c.t.Context())
		c.nested = nil
		if err := errors.Join(err, nestedErr); err != nil {
			return err
		}
		if !mark.Same(began) {
			return fmt.Errorf("the checkpoint begun at %v returned %v", began.Position, mark.Position)
		}
	}
	return nil
}

// decay alters a block in its file. The store finds it and takes a checkpoint before the power is cut again.
func (c *crasher) decay() {
	r := c.r
	c.r = nil
	defer func() { c.r = r }()
	mustCheckpoint(c.t, r)
	images := r.Images()
	if len(images) == 0 {
		return
	}
	img, _ := r.Image(anyOf(c.rng, images).ID)
	off := c.rng.Uint64N(img.Size())
	index, block := off/img.objectSize, off%img.objectSize/BlockSize
	l, _ := img.active.holder(index, block, block+1)
	if l == nil || l.objects.get(index).unproven.has(block) {
		return
	}
	if err := errors.Join(l.writeFile(off, []byte{byte(c.rng.Uint32())}), l.file.Sync()); err != nil {
		c.t.Fatal(err)
	}
	_ = l.read(index, off%l.objectSize, make([]byte, 1)) // it fails unless the byte is the same
	mustCheckpoint(c.t, r)
}

// checkNeverWrong demands that each block of the images and snapshots is right or fails.
func (m *model) checkNeverWrong(t *testing.T, r *Store) {
	t.Helper()
	check := func(name string, view io.ReaderAt, want []byte) {
		for off := 0; off < len(want); off += BlockSize {
			got := make([]byte, min(BlockSize, len(want)-off))
			if _, err := view.ReadAt(got, int64(off)); !errors.As(err, new(*BadBlockError)) && !bytes.Equal(got, want[off:][:len(got)]) {
				t.Fatalf("block %d of %s is wrong: %v", off/BlockSize, name, err)
			}
		}
	}
	for id, want := range m.images {
		img, _ := r.Image(id)
		check(img.Name(), img, want.data[:want.size])
		for _, s := range want.snapshots {
			snapshot, _ := img.Snapshot(s.name)
			check(img.Name()+"@"+s.name, snapshot, s.data[:s.size])
		}
	}
}

// readRestorePoints reads all blocks of the layers that restore points retain, which no comparison with a model reaches.
func readRestorePoints(t *testing.T, r *Store) {
	t.Helper()
	for id := range r.restorePoints.layerRefs {
		l := r.layers.byID[id]
		for index := uint64(0); l != nil && index < l.objects.count; index++ {
			if err := l.read(index, 0, make([]byte, l.objectSize)); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// canApply reports whether the caller holds no lock that the applier needs. A write of checksums may sync another file
// in order to close it.
func (c *crasher) canApply() bool {
	if !c.r.core.applying.TryLock() {
		return false
	}
	defer c.r.core.applying.Unlock()
	for _, l := range c.r.layers.byID {
		if !l.sums.mu.TryLock() {
			return false
		}
		l.sums.mu.Unlock()
	}
	return true
}

// compact takes a few steps of compaction, now and then.
func (c *crasher) compact() error {
	for !c.r.Recovering() && c.rng.IntN(3) == 0 {
		if c.r.restorePoints.used && c.rng.IntN(2) == 0 {
			if err := workLikeJobs(c.t, c.r, c.rng); err != nil {
				return err
			}
			continue
		}
		if c.rng.IntN(4) == 0 {
			for _, info := range c.r.Images() {
				_, err := c.r.Compactor().Pull(c.t.Context(), info.ID)
				if err != nil && !errors.Is(err, ErrNotFound) { // it may go while Pull takes a checkpoint
					return err
				}
			}
		}
		if _, err := c.r.Compactor().Compact(c.t.Context()); err != nil {
			return err
		}
	}
	return nil
}

func TestCrashAnywhere(t *testing.T) {
	tier.Medium(t)
	crashRounds(t, 30, 3, func(fsys vfs.FS, seed uint64) vfs.FS { return vfstest.NewLimited(fsys, largestFile(seed)) })
}

// TestCrashWithFewFiles has hardly any file of a layer open, so that each is synced and closed
// again and again, at any moment.
func TestCrashWithFewFiles(t *testing.T) {
	crashRounds(t, 6, 2, func(fsys vfs.FS, seed uint64) vfs.FS { return vfs.NewBounded(fsys, 1+int(seed)) })
}

// Bytes that are known to be wrong are never read, whatever copies, merges or partly overwrites them, and wherever the
// power is cut.
func TestCrashWithBadBlocks(t *testing.T) {
	met := uint64(0)
	for seed := range tier.Rounds(uint64(8)) {
		rng := rand.New(rand.NewPCG(seed, 5))
		j := newJournal(rng.IntN)
		for range 40 {
			j.random(6)
		}
		r := create1(t, vfs.OS(), newDir(t))
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		met += crashAndReplay(t, rng, j, crashImage{dir: r.dir, decays: true}, func(fsys vfs.FS) vfs.FS { return fsys }, 2)
	}
	if met == 0 {
		t.Error("no read has met a bad block")
	}
}

// crashRounds cuts the power in random histories, depth deep, on the filesystem that on makes
// of another.
func crashRounds(t *testing.T, rounds uint64, depth int, on func(fsys vfs.FS, seed uint64) vfs.FS) {
	for seed := range tier.Rounds(rounds) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 2))
			j := newJournal(rng.IntN)
			for range 40 {
				j.random(6)
				if rng.IntN(8) == 0 {
					j.across()
				}
			}
			dir := filepath.Join(sitetest.MemoryFolder(t), "r")
			r := create1(t, vfs.OS(), dir)
			if largestFile(seed) > 1<<30 && seed%2 == 0 { // no image is quarantined
				if err := r.Trash().SetRetention(time.Hour); err != nil {
					t.Fatal(err)
				}
			}
			if err := r.Close(); err != nil {
				t.Fatal(err)
			}
			crashAndReplay(t, rng, j, crashImage{dir: dir}, func(fsys vfs.FS) vfs.FS { return on(fsys, seed) }, depth)
		})
	}
}

// largestFile returns how large files can be in a round: smaller than the largest images in
// one of three.
func largestFile(round uint64) int64 {
	if round%3 > 0 {
		return 1 << 40
	}
	return int64(round%4+2)*BlockSize + 100
}

// crashAndReplay opens the store in dir, on what on makes of the filesystem, replays the
// journal to its end, and does the same with every crash image taken on the way, depth deep.
// It returns how many reads have met damage.
func crashAndReplay(t *testing.T, rng *rand.Rand, j *journal, from crashImage, on func(vfs.FS) vfs.FS, depth int) (met uint64) {
	dir := from.dir
	c := &crasher{t: t, rng: rng, dir: dir, reached: from.reached, decays: from.decays, every: 60 * (4 - depth)}
	c.crash = vfstest.NewCrash(vfs.OS(), c.before)
	r, err := Open(on(c.crash), dir)
	if err != nil {
		t.Fatal(err)
	}
	c.r = inTurn(r)
	r.compactor.step = stepSize{bytes: 4 * BlockSize, objects: 1 + rng.IntN(4)}
	if !c.decays {
		j.checkRecords(t, r)
	}
	if err := c.run(j.messages); err != nil {
		t.Fatal(err)
	}
	if c.decays {
		j.now.checkNeverWrong(t, r)
	} else {
		j.now.check(t, r)
		if r.Trash().Retention() > 0 {
			j.now.checkTrash(t, r)
		}
		readRestorePoints(t, r)
		checkNoAlarm(t, r)
	}
	mustCheckpoint(t, r)
	c.take("the end")
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if met = r.Reader().ReadErrors(); depth == 1 {
		return met
	}
	for _, img := range c.images {
		r, err := Open(vfs.OS(), img.dir)
		if err != nil {
			t.Fatalf("open after a crash at %s: %v", img.at, err)
		}
		if mark, _ := r.Committed(); !mark.Same(img.mark) {
			t.Fatalf("a crash at %s left the mark %v, the last checkpoint was %v", img.at, mark.Position, img.mark.Position)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		met += crashAndReplay(t, rng, j, img, on, depth-1)
		if err := os.RemoveAll(filepath.Dir(img.dir)); err != nil { // there are thousands, in memory
			t.Fatal(err)
		}
	}
	return met
}

// checkNoAlarm demands that no read or write has met damage, and that the unproven blocks are counted right.
func checkNoAlarm(t *testing.T, r *Store) {
	t.Helper()
	if damage := r.Integrity().Damaged(); len(damage) > 0 || r.Reader().ReadErrors() > 0 {
		t.Fatalf("a false alarm: %d reads met damage, known: %+v", r.Reader().ReadErrors(), damage)
	}
	for _, l := range r.layers.byID {
		bits := uint64(0)
		l.objects.each(0, func(_ uint64, o *object) bool {
			if o.unproven != nil {
				bits += uint64(o.unproven.count)
			}
			return true
		})
		if bits != l.unproven {
			t.Fatalf("layer %d counts %d unproven blocks, and has %d", l.id, l.unproven, bits)
		}
	}
}

// checkRecords demands that images and versions are those of the store's mark, and
// that what no later message touches has its content already.
func (j *journal) checkRecords(t *testing.T, r *Store) {
	t.Helper()
	at := -1
	for i, m := range j.messages {
		if m.Ends().Same(r.Applied()) {
			at = i
		}
	}
	if at < 0 {
		if r.Applied() != (events.Mark{}) {
			t.Fatalf("the mark %v is no message's", r.Applied())
		}
		return
	}
	if at == len(j.messages)-1 {
		j.states[at].check(t, r)
	}
	for id, want := range j.states[at].images {
		img, ok := r.Image(id)
		if !ok || img.Size() != want.size || img.Version() != want.version {
			t.Fatalf("image %d is not as of %v", id, r.Applied().Position)
		}
		for i := range objectCount(want.size, want.objectSize) {
			if got := img.ObjectVersion(i); got != want.versions[i] {
				t.Fatalf("object %d of image %d has version %v, not %v", i, id, got, want.versions[i])
			}
		}
	}
}

var errInjected = errors.New("injected")

// TestFailedIO fails every single operation of a run, one per run.
func TestFailedIO(t *testing.T) {
	tier.Medium(t)
	kinds := []vfstest.OpKind{vfstest.OpWrite, vfstest.OpSync, vfstest.OpSyncDir, vfstest.OpCreate, vfstest.OpPunchHole, vfstest.OpZeroRange, vfstest.OpWriteback}
	for seed := range tier.Rounds(uint64(2)) {
		for _, kind := range kinds {
			t.Run(fmt.Sprintf("%s/%d", kind, seed), func(t *testing.T) {
				t.Parallel()
				failEach(t, kind, seed)
			})
		}
	}
}

func failEach(t *testing.T, kind vfstest.OpKind, seed uint64) {
	for n, step := 1, 1; ; n, step = n+step, step+1 {
		rng := rand.New(rand.NewPCG(seed, 3))
		j := newJournal(rng.IntN)
		for range 25 {
			j.random(6)
		}
		dir := filepath.Join(sitetest.MemoryFolder(t), "r")
		if err := create1(t, vfs.OS(), dir).Close(); err != nil {
			t.Fatal(err)
		}
		faulty := vfstest.NewFaulty(vfs.OS(), vfstest.FailNth(kind, n, errInjected))
		r := reopen(t, vfstest.NewLimited(faulty, largestFile(seed)), dir)
		c := &crasher{t: t, rng: rng, r: r}
		err := c.run(j.messages)
		if err == nil {
			_, err = r.Checkpoint(t.Context())
		}
		if faulty.Count(kind) < n {
			if n == 1 {
				t.Fatalf("the run has no %s", kind)
			}
			return // every one had its turn
		}
		if !errors.Is(err, errInjected) {
			t.Fatalf("%s %d failed, and the run returned %v", kind, n, err)
		}
		if r.core.usable() != nil { // else a step of compaction failed, which changes nothing
			checkFailed(t, r, j)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		r = reopen(t, vfs.OS(), dir)
		j.checkRecords(t, r)
		if err := replay(r, j.messages); err != nil {
			t.Fatalf("replay after a failure of %s %d: %v", kind, n, err)
		}
		j.now.check(t, r)
		checkNoAlarm(t, r)
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// checkFailed demands that a store refuses everything but reads.
func checkFailed(t *testing.T, r *Store, j *journal) {
	t.Helper()
	if _, err := r.Checkpoint(t.Context()); !errors.Is(err, errInjected) {
		t.Fatalf("checkpoint of a failed replica: %v", err)
	}
	for _, m := range j.messages {
		if err := r.Apply(m, 1); !errors.Is(err, errInjected) {
			t.Fatalf("apply to a failed replica: %v", err)
		}
	}
	for _, info := range r.Images() {
		img, _ := r.Image(info.ID)
		if _, err := img.ReadAt(make([]byte, info.Size), 0); err != nil && !errors.As(err, new(*BadBlockError)) { // half written
			t.Fatalf("read of a failed replica: %v", err)
		}
	}
	checkNoAlarm(t, r)
}

// TestFailedCommit takes the metadata away under a checkpoint.
func TestFailedCommit(t *testing.T) {
	rng := rand.New(rand.NewPCG(4, 4))
	j := newJournal(rng.IntN)
	for range 20 {
		j.random(6)
	}
	dir := filepath.Join(sitetest.MemoryFolder(t), "r")
	r := create1(t, vfs.OS(), dir)
	if err := replay(r, j.messages[:10]); err != nil {
		t.Fatal(err)
	}
	mark := mustCheckpoint(t, r)
	if err := r.meta.db.Close(); err != nil {
		t.Fatal(err)
	}
	mustApply(t, r, j.messages[10])
	if _, err := r.Checkpoint(t.Context()); err == nil {
		t.Fatal("a checkpoint without metadata succeeded")
	}
	if err := r.Apply(j.messages[11], 1); err == nil {
		t.Fatal("a failed replica applies")
	}
	if got, _ := r.Committed(); got != mark {
		t.Fatalf("committed %v, not %v", got, mark)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfs.OS(), dir)
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	j.now.check(t, r)
}
