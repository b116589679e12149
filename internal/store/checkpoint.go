package store

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
)

// checkpoint is [Store.Checkpoint] without a context.
func (r *Store) checkpoint() (events.Mark, error) {
	r.core.checkpointing.Lock()
	defer r.core.checkpointing.Unlock()
	if err := r.writeBackMost(); err != nil {
		return events.Mark{}, err
	}
	return r.syncAndCommit()
}

// syncAndCommit takes a checkpoint without writing back first. checkpointing is held.
func (r *Store) syncAndCommit() (events.Mark, error) {
	r.core.applying.Lock()
	snap, err := r.gatherCheckpoint()
	r.core.applying.Unlock()
	if err != nil {
		return events.Mark{}, err
	}
	mark, err := r.commitCheckpoint(snap)
	if err != nil || snap == nil || len(snap.freed) == 0 {
		return mark, err
	}
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return mark, r.layers.punchFreed(snap.freed)
}

// commitCheckpoint makes gathered changes durable. snap may be nil. checkpointing is held.
func (r *Store) commitCheckpoint(snap *changes) (events.Mark, error) {
	if snap == nil {
		mark, _ := r.progress.committedNow()
		return mark, nil
	}
	if err := r.syncData(snap); err != nil {
		return events.Mark{}, r.core.fail(fmt.Errorf("checkpoint %v: %w", snap.commit.state.commit.mark.Position, err))
	}
	slices.SortFunc(snap.commit.objects, func(a, b objectRecord) int { return bytes.Compare(a.key[:], b.key[:]) })
	snap.commit.aside, snap.commit.unsaved = r.catalogue.asideImages(), r.failed.unsaved
	// The commit point: before it a crash leaves the last checkpoint, after it this one.
	if err := r.meta.store(&snap.commit); err != nil {
		return events.Mark{}, r.core.fail(fmt.Errorf("checkpoint %v: commit: %w", snap.commit.state.commit.mark.Position, err))
	}
	r.core.mu.Lock()
	r.progress.committed = snap.commit.state.commit
	r.core.mu.Unlock()
	if err := r.files.settle(snap.fresh); err != nil {
		return events.Mark{}, r.core.fail(fmt.Errorf("checkpoint %v: %w", snap.commit.state.commit.mark.Position, err))
	}
	r.files.bury(snap.doomed)
	return snap.commit.state.commit.mark, nil
}

// syncsMax is how many files of a directory are synced at a time. Concurrent syncs share the filesystem's commit and
// the flush of the disk's cache.
const syncsMax = 8

func (r *Store) syncData(snap *changes) error {
	errs := make([]error, len(snap.files))
	var syncs errgroup.Group
	syncs.SetLimit(r.syncs)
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
		return fmt.Errorf("sync layer %d: %w", l.id, r.failed.noteUnsaved(l.number, r.progress.appliedNow().Position, errs[i]))
	}
	r.failed.saved(snap.commit.state.commit.mark.Position)
	return r.files.syncNames(snap.fresh)
}

// gatherCheckpoint collects everything that differs from the metadata, as of the last applied message. It returns nil
// if nothing does. applying is held.
func (r *Store) gatherCheckpoint() (*changes, error) {
	if err := r.core.usable(); err != nil {
		return nil, err
	}
	if !r.needsCheckpoint() {
		return nil, nil
	}
	snap := r.layers.gather(r.past.used) // first, because it may set metaDirty
	c := &snap.commit
	if r.core.altered {
		r.catalogue.gatherRecords(c)
		r.layers.gatherRecords(c)
		r.operations.gatherRecords(c)
		c.ledger = gatherLedger(r.jobs, r.past).store
	}
	r.progress.gather(c)
	r.clients.gather(c)
	c.trash = r.trash.record()
	c.state = r.stateRecord(c.state.objects)
	r.core.altered = false
	return snap, nil
}

func (r *Store) stateRecord(objects uint64) state {
	return state{
		commit: commitPoint{r.progress.applied, r.progress.seq}, reach: r.progress.reach, syncing: r.progress.syncing,
		nextImage: r.catalogue.nextImage, nextSnapshot: r.catalogue.nextSnapshot, nextLayer: r.layers.next, nextFile: r.files.next,
		tags: uint64(len(r.progress.tags)), images: uint64(len(r.catalogue.images)), snapshots: uint64(len(r.catalogue.snapshots)),
		layers: uint64(len(r.layers.byID)), operations: uint64(len(r.operations.unfinished)), objects: objects,
		ledger: r.past.used || len(r.jobs.open()) > 0, points: uint64(len(r.past.points)),
	}
}

// needsCheckpoint reports whether a checkpoint would change the metadata. If no object has changed, there is no data to
// sync either.
func (r *Store) needsCheckpoint() bool {
	if r.core.altered || r.progress.committed != (commitPoint{r.progress.applied, r.progress.seq}) {
		return true
	}
	for _, l := range r.layers.byID {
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
func (r *Store) writeBackMost() error {
	for range writebackPasses {
		pieces := r.takeUnwritten(func(_, _ uint64) bool { return true })
		if err := r.writeBackPieces(pieces); err != nil || loadOf(pieces) <= pieceLoad+writebackLoad {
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
func (r *Store) takeUnwritten(wanted func(load, objectSize uint64) bool) []dirtyRange {
	var objects []dirtyRange
	r.core.applying.Lock()
	for _, l := range r.layers.byID {
		if !l.unsynced {
			continue
		}
		for _, index := range l.changed {
			o := l.objects.get(index)
			if o == nil || o.unwritten == 0 {
				continue
			}
			changed := dirtyRange{layer: l, from: index * l.objectSize, to: (index + 1) * l.objectSize}
			if wanted(uint64(o.unwritten), l.objectSize) {
				changed.load, o.unwritten = uint64(o.unwritten), 0
			}
			objects = append(objects, changed)
		}
	}
	r.core.applying.Unlock()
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
func (r *Store) writeBackPieces(pieces []dirtyRange) error {
	if err := r.core.usable(); err != nil {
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
			err = r.failed.noteUnsaved(oldest.layer.number, r.progress.appliedNow().Position, err)
			return r.core.fail(fmt.Errorf("write back layer %d: %w", oldest.layer.id, err))
		}
		underWay -= oldest.load
	}
	return nil
}

// Checkpoint makes the applied messages durable, and returns the mark at which the store would reopen after a crash. It
// first writes back and syncs the data, and then commits versions, allocation and the mark in one transaction. Apply
// and reads continue meanwhile. Without changes it does nothing. ctx is checked only at the start, because a sync
// cannot be cancelled.
//
// After a failed sync or transaction the state of the disk is unknown, and the kernel may have dropped the pages that
// it could not write. The store has then failed permanently.
func (r *Store) Checkpoint(ctx context.Context) (events.Mark, error) {
	if err := ctx.Err(); err != nil {
		return events.Mark{}, fmt.Errorf("checkpoint: %w", err)
	}
	return r.checkpoint()
}

// WriteBack writes to disk, in bounded pieces, the applied data that gain nothing by waiting, so that the next
// checkpoint has less to do. It makes nothing durable. Apply and reads continue meanwhile. An error fails the store as
// in [Store.Checkpoint], because the kernel may not report it again.
func (r *Store) WriteBack() error {
	r.core.checkpointing.Lock()
	defer r.core.checkpointing.Unlock()
	return r.writeBackPieces(r.takeUnwritten(ripe))
}
