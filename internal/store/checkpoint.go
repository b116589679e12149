package store

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
)

// checkpointer takes checkpoints.
type checkpointer struct {
	core       *core
	meta       *metadata
	files      *layerFiles
	failed     *failedFiles
	progress   *progress
	layers     *layerStore
	catalogue  *catalogue
	trash      *Trash
	operations *operations
	jobs       *Jobs
	past       *Past
	clients    *Clients
	syncs      int // files at a time
}

// checkpoint is [Store.Checkpoint] without a context.
func (cp *checkpointer) checkpoint() (events.Mark, error) {
	cp.core.checkpointing.Lock()
	defer cp.core.checkpointing.Unlock()
	if err := cp.writeBackMost(); err != nil {
		return events.Mark{}, err
	}
	return cp.save()
}

// syncAndCommit takes a checkpoint without writing back first. checkpointing is held.
func (cp *checkpointer) save() (events.Mark, error) {
	cp.core.applying.Lock()
	snap, err := cp.gather()
	cp.core.applying.Unlock()
	if err != nil {
		return events.Mark{}, err
	}
	mark, err := cp.commit(snap)
	if err != nil || snap == nil || len(snap.freed) == 0 {
		return mark, err
	}
	cp.core.applying.Lock()
	defer cp.core.applying.Unlock()
	return mark, cp.layers.punchFreed(snap.freed)
}

// commitCheckpoint makes gathered changes durable. snap may be nil. checkpointing is held.
func (cp *checkpointer) commit(snap *changes) (events.Mark, error) {
	if snap == nil {
		mark, _ := cp.progress.committedNow()
		return mark, nil
	}
	if err := cp.syncData(snap); err != nil {
		return events.Mark{}, cp.core.fail(fmt.Errorf("checkpoint %v: %w", snap.commit.state.commit.mark.Position, err))
	}
	slices.SortFunc(snap.commit.objects, func(a, b objectRecord) int { return bytes.Compare(a.key[:], b.key[:]) })
	snap.commit.aside, snap.commit.unsaved = cp.catalogue.asideImages(), cp.failed.unsaved
	// The commit point: before it a crash leaves the last checkpoint, after it this one.
	if err := cp.meta.store(&snap.commit); err != nil {
		return events.Mark{}, cp.core.fail(fmt.Errorf("checkpoint %v: commit: %w", snap.commit.state.commit.mark.Position, err))
	}
	cp.core.mu.Lock()
	cp.progress.committed = snap.commit.state.commit
	cp.core.mu.Unlock()
	if err := cp.files.settle(snap.fresh); err != nil {
		return events.Mark{}, cp.core.fail(fmt.Errorf("checkpoint %v: %w", snap.commit.state.commit.mark.Position, err))
	}
	cp.files.bury(snap.doomed)
	return snap.commit.state.commit.mark, nil
}

// syncsMax is how many files of a directory are synced at a time. Concurrent syncs share the filesystem's commit and
// the flush of the disk's cache.
const syncsMax = 8

func (cp *checkpointer) syncData(snap *changes) error {
	errs := make([]error, len(snap.files))
	var syncs errgroup.Group
	syncs.SetLimit(cp.syncs)
	for i, l := range snap.files {
		syncs.Go(func() error {
			errs[i] = l.file.Sync()
			return errs[i]
		})
	}
	if syncs.Wait() != nil {
		// Only one file is blamed, so that a temporary outage of the disk does not quarantine all images at once.
		i := slices.IndexFunc(errs, func(err error) bool { return err != nil })
		l := snap.files[i]
		return fmt.Errorf("sync layer %d: %w", l.id, cp.failed.noteUnsaved(l.number, cp.progress.appliedNow().Position, errs[i]))
	}
	cp.failed.saved(snap.commit.state.commit.mark.Position)
	return cp.files.syncNames(snap.fresh)
}

// gatherCheckpoint collects everything that differs from the metadata, as of the last applied message. It returns nil
// if nothing does. applying is held.
func (cp *checkpointer) gather() (*changes, error) {
	if err := cp.core.usable(); err != nil {
		return nil, err
	}
	if !cp.differs() {
		return nil, nil
	}
	snap := cp.layers.gather(cp.past.used) // first, because it may set metaDirty
	c := &snap.commit
	if cp.core.altered {
		cp.catalogue.gatherRecords(c)
		cp.layers.gatherRecords(c)
		cp.operations.gatherRecords(c)
		c.ledger = gatherLedger(cp.jobs, cp.past).store
	}
	cp.progress.gather(c)
	cp.clients.gather(c)
	c.trash = cp.trash.record()
	c.state = cp.state(c.state.objects)
	cp.core.altered = false
	return snap, nil
}

func (cp *checkpointer) state(objects uint64) state {
	return state{
		commit: commitPoint{cp.progress.applied, cp.progress.seq}, reach: cp.progress.reach, syncing: cp.progress.syncing,
		nextImage: cp.catalogue.nextImage, nextSnapshot: cp.catalogue.nextSnapshot, nextLayer: cp.layers.next, nextFile: cp.files.next,
		tags: uint64(len(cp.progress.tags)), images: uint64(len(cp.catalogue.images)), snapshots: uint64(len(cp.catalogue.snapshots)),
		layers: uint64(len(cp.layers.byID)), operations: uint64(len(cp.operations.unfinished)), objects: objects,
		ledger: cp.past.used || len(cp.jobs.open()) > 0, points: uint64(len(cp.past.points)),
	}
}

// needsCheckpoint reports whether a checkpoint would change the metadata. If no object has changed, there is no data to
// sync either.
func (cp *checkpointer) differs() bool {
	if cp.core.altered || cp.progress.committed != (commitPoint{cp.progress.applied, cp.progress.seq}) {
		return true
	}
	for _, l := range cp.layers.byID {
		if len(l.changed) > 0 || len(l.gone) > 0 {
			return true
		}
	}
	return false
}

// A checkpoint's sync would put all dirty data into the disk's queue at once, and delay every other sync. That includes
// the log's, and with it each flush and operation. So a checkpoint first writes the layers back in bounded pieces,
// until little is left for the sync.
const (
	// pieceLoad is how much one call writes back, and writebackLoad how much may be in flight when the next piece starts.
	// That keeps a disk busy, however the data are spread over objects and files.
	pieceLoad     = 2 << 20
	writebackLoad = 2 << 20
	// writebackPasses bounds how often a checkpoint repeats the writeback for data written meanwhile.
	writebackPasses = 3
)

// writeLoad returns the disk cost of a write, expressed in bytes of a sequential write.
func writeLoad(bytes uint64) uint64 { return bytes + BlockSize }

// sparsePart defines a sparse object: with a load of at most 1/sparsePart of its size, its blocks are unlikely to gain
// neighbours.
const sparsePart = 64

// worthEarlyWriteback reports whether an object loses nothing by being written back before the checkpoint: it is either
// fully or very sparsely written. In between, waiting blocks gain neighbours. Writing them early would double the
// number of disk writes, which costs more than the overlap gains.
func ripe(load, objectSize uint64) bool { return load >= objectSize || load <= objectSize/sparsePart }

// writeBackMost writes back the dirty data, and repeats that for new writes until no more remains than would be in
// flight anyway. checkpointing is held.
func (cp *checkpointer) writeBackMost() error {
	for range writebackPasses {
		pieces := cp.unwritten(func(_, _ uint64) bool { return true })
		if err := cp.writeBack(pieces); err != nil || loadOf(pieces) <= pieceLoad+writebackLoad {
			return err
		}
	}
	return nil
}

// dirtyRange is bytes [from, to) of a layer's file, some of which may have to be written back.
type dirtyRange struct {
	layer    *layer
	from, to uint64
	load     uint64
}

func loadOf(ranges []dirtyRange) (load uint64) {
	for _, r := range ranges {
		load += r.load
	}
	return load
}

// takeUnwritten returns, in pieces, the wanted objects that have changed since their last writeback, and resets their
// load.
func (cp *checkpointer) unwritten(wanted func(load, objectSize uint64) bool) []dirtyRange {
	var objects []dirtyRange
	cp.core.applying.Lock()
	for _, l := range cp.layers.byID {
		if !l.unsynced {
			continue
		}
		for _, index := range l.changed {
			o := l.objects.get(index)
			if o == nil || o.unwritten == 0 {
				continue
			}
			r := dirtyRange{layer: l, from: index * l.objectSize, to: (index + 1) * l.objectSize}
			if wanted(uint64(o.unwritten), l.objectSize) {
				r.load, o.unwritten = uint64(o.unwritten), 0
			}
			objects = append(objects, r)
		}
	}
	cp.core.applying.Unlock()
	return inPieces(objects)
}

// inPieces sorts objects into file order, joins those with little load, including the gaps between them, and splits
// those with much. An object without load is to wait, so no piece spans it.
func inPieces(objects []dirtyRange) (pieces []dirtyRange) {
	slices.SortFunc(objects, func(a, b dirtyRange) int {
		return cmp.Or(cmp.Compare(a.layer.number, b.layer.number), cmp.Compare(a.from, b.from))
	})
	for i, o := range objects {
		if o.load == 0 {
			continue
		}
		if last := len(pieces) - 1; last >= 0 && objects[i-1].load > 0 && pieces[last].layer == o.layer && pieces[last].load+o.load <= pieceLoad {
			pieces[last].to, pieces[last].load = o.to, pieces[last].load+o.load
			continue
		}
		parts := uint64(1)
		for o.load > parts*pieceLoad {
			parts *= 2
		}
		for at, size := o.from, (o.to-o.from)/parts; at < o.to; at += size {
			pieces = append(pieces, dirtyRange{o.layer, at, at + size, o.load / parts})
		}
	}
	return pieces
}

// writeBackPieces writes pieces back, and starts the next ones while it waits for the oldest. checkpointing is held.
func (cp *checkpointer) writeBack(pieces []dirtyRange) error {
	if err := cp.core.usable(); err != nil {
		return err
	}
	begun, underWay := 0, uint64(0)
	for _, oldest := range pieces {
		for ; begun < len(pieces) && underWay <= writebackLoad; begun++ {
			p := pieces[begun]
			p.layer.file.StartWriteback(int64(p.from), int64(p.to-p.from))
			underWay += p.load
		}
		if err := oldest.layer.file.AwaitWriteback(int64(oldest.from), int64(oldest.to-oldest.from)); err != nil {
			err = cp.failed.noteUnsaved(oldest.layer.number, cp.progress.appliedNow().Position, err)
			return cp.core.fail(fmt.Errorf("write back layer %d: %w", oldest.layer.id, err))
		}
		underWay -= oldest.load
	}
	return nil
}
