package store

import (
	"bytes"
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
