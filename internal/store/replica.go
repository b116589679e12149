package store

import (
	"io"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// Store is one node's copy of a directory. Its methods and those of its parts may be called concurrently. However, only
// one goroutine, the applier, may call [Store.ApplyRun], and [Store.Stage] must be called in journal order.
type Store struct {
	dir  string
	lock io.Closer
	meta *metadata
	core *core

	notes        *Notes
	files        *layerFiles
	failed       *failedFiles
	progress     *progress
	layers       *layerStore
	catalogue    *catalogue
	trash        *Trash
	operations   *operations
	jobs         *Jobs
	past         *Past
	clients      *Clients
	reader       *Reader
	witnesses    *Witnesses
	checkpointer *checkpointer
	compactor    *Compactor
	applier      *applier
}

// newStore creates the empty parts of a store and connects them.
func assemble(fsys vfs.FS, dir string, lock io.Closer, meta *metadata) *Store {
	r := &Store{dir: dir, lock: lock, meta: meta, core: &core{}, notes: newNotes(fsys, dir)}
	r.files = &layerFiles{FS: fsys, dir: dir}
	r.failed = &failedFiles{meta: meta}
	r.progress = &progress{core: r.core}
	r.layers = &layerStore{core: r.core, files: r.files, zeroes: make([]byte, BlockSize), byID: make(map[LayerID]*layer)}
	r.catalogue = &catalogue{
		core: r.core, progress: r.progress, layers: r.layers,
		images: make(map[events.ImageID]*Image), names: make(map[string]*Image), snapshots: make(map[events.SnapshotID]*Snapshot),
	}
	r.trash = &Trash{core: r.core, progress: r.progress, layers: r.layers, catalogue: r.catalogue}
	r.operations = &operations{core: r.core, catalogue: r.catalogue}
	r.past = &Past{
		core: r.core, layers: r.layers, catalogue: r.catalogue, changed: make(chan struct{}),
		unfinished: func() []Operation { return slices.Clone(r.operations.unfinished) },
	}
	r.jobs = &Jobs{core: r.core, catalogue: r.catalogue, past: r.past, changed: make(chan struct{})}
	r.clients = &Clients{catalogue: r.catalogue}
	r.reader = &Reader{core: r.core, progress: r.progress, layers: r.layers, catalogue: r.catalogue}
	r.witnesses = &Witnesses{core: r.core, progress: r.progress, catalogue: r.catalogue, operations: r.operations}
	r.checkpointer = &checkpointer{
		core: r.core, meta: meta, files: r.files, failed: r.failed, progress: r.progress, layers: r.layers,
		catalogue: r.catalogue, trash: r.trash, operations: r.operations, jobs: r.jobs, past: r.past, clients: r.clients, syncs: syncsMax,
	}
	r.compactor = &Compactor{
		core: r.core, progress: r.progress, layers: r.layers, catalogue: r.catalogue, trash: r.trash,
		jobs: r.jobs, past: r.past, checkpointer: r.checkpointer, step: defaultStep(),
	}
	r.applier = &applier{
		core: r.core, failed: r.failed, progress: r.progress, layers: r.layers, catalogue: r.catalogue,
		operations: r.operations, witnesses: r.witnesses, clients: r.clients,
	}
	// These point to parts that are created later.
	r.layers.bad, r.catalogue.trash, r.trash.checkpoint = &r.reader.bad, r.trash, r.checkpointer.checkpoint
	r.catalogue.past, r.operations.jobs, r.past.jobs, r.past.pinned = r.past, r.jobs, r.jobs, r.compactor.held
	return r
}

// Identity returns which directory and history the store is a copy of.
func (r *Store) Identity() Identity { return r.progress.identityNow() }

// Committed returns the mark of the last checkpoint, from which replay starts after
// [Open], and the sequence that its message had in the journal's stream: a hint for
// where to start reading.
func (r *Store) Committed() (mark events.Mark, seq uint64) { return r.progress.committedNow() }

// Applied returns the end of the last message applied. It is never before Committed.
func (r *Store) Applied() events.Mark { return r.progress.appliedNow() }

// Tag returns the newest tag applied, nil if there is none.
func (r *Store) Tag() *events.TagClaimed {
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	if len(r.progress.tags) == 0 {
		return nil
	}
	t := r.progress.tags[len(r.progress.tags)-1]
	return &t
}

// Tags returns all tags of the history as far as it was applied here, oldest first.
func (r *Store) Tags() []events.TagClaimed {
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	return slices.Clone(r.progress.tags)
}

// Strays returns the files in the layers' folder that the metadata do not name, but that may hold the newest data of
// images. Either the metadata are older than the files, or power was lost just before a checkpoint named them. They
// stay until an operator deletes them, or restores metadata that name them.
func (r *Store) Strays() []string { return slices.Clone(r.files.strays) }
