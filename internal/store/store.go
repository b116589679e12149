package store

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// Store is one node's copy of a directory. Its methods and those of its parts may be called concurrently. However, only
// one goroutine, the applier, may call [Store.ApplyRun], and [Store.Stage] must be called in journal order.
type Store struct {
	dir  string
	lock io.Closer
	meta *metadata
	core *core

	notes      *Notes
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
	reader     *Reader
	witnesses  *Witnesses
	compactor  *Compactor

	syncs int // how many files a checkpoint syncs at a time

	// Buffers of the current step, guarded by core.applying.
	plan     plan
	verdicts []decision
	shares   []share
	writers  []*spanWriter // one per writing goroutine
}

// newStore creates the empty parts of a store and connects them.
func assemble(fsys vfs.FS, dir string, lock io.Closer, meta *metadata) *Store {
	r := &Store{dir: dir, lock: lock, meta: meta, core: &core{}, notes: newNotes(fsys, dir), syncs: syncsMax}
	r.files = &layerFiles{FS: fsys, dir: dir}
	r.failed = &failedFiles{meta: meta}
	r.progress = &progress{core: r.core}
	r.layers = &layerStore{core: r.core, files: r.files, zeroes: make([]byte, BlockSize), byID: make(map[LayerID]*layer)}
	r.catalogue = &catalogue{
		core: r.core, progress: r.progress, layers: r.layers,
		images: make(map[events.ImageID]*Image), names: make(map[string]*Image), snapshots: make(map[events.SnapshotID]*Snapshot),
	}
	r.trash = &Trash{core: r.core, progress: r.progress, layers: r.layers, catalogue: r.catalogue, checkpoint: r.checkpoint}
	r.operations = &operations{core: r.core, catalogue: r.catalogue}
	r.past = &Past{
		core: r.core, layers: r.layers, catalogue: r.catalogue, changed: make(chan struct{}),
		unfinished: func() []Operation { return slices.Clone(r.operations.unfinished) },
	}
	r.jobs = &Jobs{core: r.core, catalogue: r.catalogue, past: r.past, changed: make(chan struct{})}
	r.clients = &Clients{catalogue: r.catalogue}
	r.reader = &Reader{core: r.core, progress: r.progress, layers: r.layers, catalogue: r.catalogue}
	r.witnesses = &Witnesses{core: r.core, progress: r.progress, catalogue: r.catalogue, operations: r.operations}
	r.compactor = &Compactor{
		core: r.core, progress: r.progress, layers: r.layers, catalogue: r.catalogue, trash: r.trash,
		jobs: r.jobs, past: r.past, checkpointer: r, step: defaultStep(),
	}
	// These point to parts that are created later.
	r.layers.bad, r.catalogue.trash = &r.reader.bad, r.trash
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

// Markers returns the store's safe and due markers.
func (r *Store) Notes() *Notes { return r.notes }

// Reader returns the reader of individual objects.
func (r *Store) Reader() *Reader { return r.reader }

// Waiters returns the means to inspect or repair an object when it reaches a version.
func (r *Store) Witnesses() *Witnesses { return r.witnesses }

// Compactor returns the store's compactor.
func (r *Store) Compactor() *Compactor { return r.compactor }

// Trash returns the removed images that the store retains.
func (r *Store) Trash() *Trash { return r.trash }

// Jobs returns the jobs of the history.
func (r *Store) Jobs() *Jobs { return r.jobs }

// RestorePoints returns the restore points.
func (r *Store) Past() *Past { return r.past }

// Clients returns the client table.
func Table(r *Store) *Clients { return r.clients }

// History returns what distinguishes this copy's history from others: its identifier, its tags, oldest first, and its
// end, all as of a message boundary.
func (r *Store) History() (id string, tags []events.TagClaimed, end events.Mark) {
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	tags = slices.Clone(r.progress.tags)
	for len(tags) > 0 && tags[len(tags)-1].Mark.Position > r.progress.applied.Position {
		tags = tags[:len(tags)-1] // the current step is applying it
	}
	return r.progress.identity.History, tags, r.progress.applied
}

// Rewind durably drops the claims after a mark of this history. No entry may follow the mark, so the images do not
// change; otherwise it fails with [fault.NotReady]. Afterwards the store is at the mark, and its journal must be
// replaced by an empty one: [Store.NewJournal] is true until [Store.JournalReplaced].
func (r *Store) Rewind(to events.Mark) error {
	if err := r.progress.rewind(to); err != nil {
		return err
	}
	_, err := r.checkpoint()
	return err
}

// NewJournal reports whether the journal's stream no longer belongs to this copy, and must be emptied before it is
// read.
func (r *Store) NewJournal() bool {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.progress.newJournal
}

// JournalReplaced durably records that the journal's stream is empty. It resets the safe marker first, so that after a
// crash in between the stream is replaced again.
func (r *Store) JournalReplaced() error {
	noted, _ := r.notes.NotedSafe() // its position stays, as in ContinueAfter
	if err := r.notes.renote(noted, 0); err != nil {
		return err
	}
	r.core.applying.Lock()
	r.progress.newJournal, r.core.altered = false, true
	r.core.applying.Unlock()
	_, err := r.checkpoint()
	return err
}

// ContinueAfter durably records that the journal continues after the message at sequence. The messages between the last
// checkpoint and there are abandoned. The safe marker keeps its position, because a tag must never be claimed twice.
// That position is at least after the checkpoint, which shows until the next marker is written that messages were
// abandoned.
func (r *Store) ContinueBehind(sequence uint64) error {
	r.core.applying.Lock()
	r.core.mu.Lock()
	r.progress.seq = sequence
	r.core.mu.Unlock()
	r.core.altered = true
	r.core.applying.Unlock()
	mark, err := r.checkpoint()
	if err != nil {
		return fmt.Errorf("continue behind message %d: %w", sequence, err)
	}
	noted, _ := r.notes.NotedSafe()
	if noted.Position <= mark.Position {
		noted = events.Mark{Position: mark.Position + 1}
	}
	return r.notes.renote(noted, sequence)
}

// ContinueIn durably records that the message after sequence continues the last checkpoint, in a journal that another
// copy writes. The caller has verified that. The journal then need not be replaced ([Store.NewJournal]). Nothing may
// have been applied since the checkpoint.
func (r *Store) ContinueIn(sequence uint64) error {
	mark, before := r.Committed()
	if sequence == before && !r.NewJournal() {
		return nil
	}
	due, _ := r.notes.NotedDue()
	if r.NewJournal() { // the markers describe a journal that is gone
		due = before
	}
	if err := r.notes.renote(mark, sequence); err != nil {
		return err
	}
	if err := r.notes.changeDue(sequence+due-min(due, before), true); err != nil {
		return err
	}
	r.core.applying.Lock()
	r.core.mu.Lock()
	r.progress.seq = sequence
	r.core.mu.Unlock()
	r.progress.newJournal, r.core.altered = false, true
	r.core.applying.Unlock()
	if _, err := r.checkpoint(); err != nil {
		return fmt.Errorf("continue behind message %d: %w", sequence, err)
	}
	return nil
}

// FrontLog returns the number of the front log ring that the metadata name, or zero for none.
func FrontLog(r *Store) (number uint64, err error) {
	err = r.meta.view(func(tx *bbolt.Tx) error {
		if !namesFrontLog(tx) {
			return nil
		}
		d, err := record(tx, bucketReplica, keyFrontLog)
		if err != nil {
			return err
		}
		if number = d.uint(); !d.finish() {
			return corrupt("what the metadata say of the front log is damaged")
		}
		return nil
	})
	return number, err
}

// NameFrontLog durably records the number of a front log ring, or zero for none. It may be called concurrently with any
// other method.
func NameFrontLog(r *Store, number uint64) error {
	if err := r.core.usable(); err != nil {
		return err
	}
	named, err := FrontLog(r)
	if err != nil || named == number {
		return err
	}
	err = guarded("name the front log", func() error {
		return r.meta.db.Update(func(tx *bbolt.Tx) error {
			d, err := record(tx, bucketReplica, keyIdentity)
			if err != nil {
				return err
			}
			id := d.identity()
			if number == 0 {
				err = tx.Bucket([]byte(bucketReplica)).Delete([]byte(keyFrontLog))
			} else {
				err = put(tx, bucketReplica, []byte(keyFrontLog), binary.AppendUvarint([]byte{recordVersion}, number))
			}
			return errors.Join(err, putIdentity(tx, id))
		})
	})
	if err != nil {
		return r.core.fail(fmt.Errorf("name the front log in the metadata: %w", err))
	}
	return nil
}

// Images describes all images, by name, as they are between two messages.
func (r *Store) Images() []ImageInfo {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	out := make([]ImageInfo, 0, len(r.catalogue.images))
	for _, img := range r.catalogue.images {
		out = append(out, img.info())
	}
	slices.SortFunc(out, func(a, b ImageInfo) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// Image returns an image by its number.
func (r *Store) Image(id events.ImageID) (*Image, bool) {
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	img, ok := r.catalogue.images[id]
	return img, ok
}

// Lookup returns an image by its name or its [Identity.ImageUUID].
func (r *Store) Lookup(name string) (*Image, bool) {
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	img, ok := r.catalogue.names[name]
	if !ok && len(name) == uuidLength {
		for id, img := range r.catalogue.images {
			if r.progress.identity.ImageUUID(id) == name {
				return img, true
			}
		}
	}
	return img, ok
}

// HasLocal reports whether any image has [events.FeatureLocal].
func (r *Store) HasLocal() bool { return slices.ContainsFunc(r.Images(), ImageInfo.Local) }

// NextImageID returns a number above that of every image there ever was, as of the
// messages applied.
func (r *Store) NextImageID() events.ImageID {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.catalogue.nextImage
}

// NextSnapshotID returns a number above that of every snapshot there ever was, as of the
// messages applied.
func (r *Store) NextSnapshotID() events.SnapshotID {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.catalogue.nextSnapshot
}

// Unfinished returns the operations that were started and have neither finished nor
// failed, as of the messages applied, oldest first.
func (r *Store) Unfinished() []Operation {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return slices.Clone(r.operations.unfinished)
}

// Check validates an operation's intent against the applied messages, and returns the versions that its entry must
// expect. It reads only metadata and the filesystem's size limit, and changes nothing. The owner and recovery decide by
// it, and Apply makes the same check. An error has one of the codes exists, not_found, busy, usage, read_only and
// no_space.
//
// A number that the intent assigns must be new, but need not be the next one.
func (r *Store) Check(intent events.Event) (before []events.Position, err error) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if events.RevisionOf(intent) == events.RevisionJobs {
		if e, ok := intent.(events.ImageRestored); ok { // another owner may have started it
			_, err = r.past.layerOf(e)
		}
		return nil, cmp.Or(r.jobs.check(intent), err)
	}
	if err := r.catalogue.check(intent); err != nil {
		return nil, err
	}
	switch e := intent.(type) {
	case events.ImageCreated:
		err = r.files.checkLargest(e.Size)
	case events.ImageResized:
		err = r.files.checkLargest(e.Size)
	}
	if err != nil {
		return nil, err
	}
	return r.catalogue.versions(intent), nil
}

// Outline returns the store's outline as of the last applied message. It fails with [ErrSyncing] while the store is not
// consistent.
func (r *Store) Outline() (Outline, error) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if !r.progress.consistent() {
		return Outline{}, fault.New(fault.NotReady, "describe the directory: %w", ErrSyncing)
	}
	return r.catalogue.outline(r.operations.unfinished), nil
}

// ChangedSince counts the objects of images that changed after a position of this history.
func (r *Store) ChangedSince(p events.Position) (objects uint64) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	for _, img := range r.catalogue.images {
		changed := map[uint64]bool{}
		for _, l := range r.catalogue.stretch(img, img.active) {
			l.objects.touched(0, func(index uint64, o *object) bool {
				if o.version > p {
					changed[index] = true
				}
				return true
			})
		}
		objects += uint64(len(changed))
	}
	return objects
}

// HasLater reports whether the image, or one of its objects, has a version after a position.
func (img *Image) HasLater(p events.Position) bool {
	img.core.applying.Lock()
	defer img.core.applying.Unlock()
	return img.Version() > p || img.active.changedSince(p)
}

// ContentVersion returns the newest version among the image's objects. All copies agree on it, whichever layers
// they have merged.
func (img *Image) ContentVersion() events.Position {
	img.core.applying.Lock()
	defer img.core.applying.Unlock()
	newest := img.versionOf(0) // a floor covers the first object at least
	for l := img.active; l != nil; l = l.parent {
		l.objects.touched(0, func(index uint64, o *object) bool {
			if o.version > newest {
				newest = max(newest, img.versionOf(index))
			}
			return true
		})
	}
	return newest
}

// ImagesChangedSince returns the images, by number, that changed after a position of this history.
func (r *Store) ImagesChangedSince(p events.Position) []events.ImageID {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	var changed []events.ImageID
	replayed := r.clients.All().Replayed
	for id, img := range r.catalogue.images {
		if img.Version() > p || replayed[id] > p || img.active.changedSince(p) {
			changed = append(changed, id)
		}
	}
	slices.Sort(changed)
	return changed
}

// changedSince reports whether a layer, or one below it, has an object of a later version.
func (l *layer) changedSince(p events.Position) (changed bool) {
	for ; l != nil && !changed; l = l.parent {
		changed = l.floor > p
		l.objects.touched(0, func(_ uint64, o *object) bool {
			changed = changed || o.version > p
			return !changed
		})
	}
	return changed
}

// QuarantinedImages returns the quarantined images, by number.
func (r *Store) AsideImages() []AsideImage { return r.catalogue.asideImages() }

// CheckIntact returns an error that names the quarantined images, if there are any. Such a copy cannot be a source for
// another.
func (r *Store) Whole() error {
	all := r.AsideImages()
	if len(all) == 0 {
		return nil
	}
	names := make([]string, len(all))
	for i, a := range all {
		names[i] = a.Name
	}
	return fault.New(fault.NotReady, "image %s: %w: %s", strings.Join(names, ", "), ErrAside, all[0].Cause)
}

// CheckReplaces returns an error if this copy must not replace old: it has quarantined an image that is intact in old,
// or lacks one of which old has the last readable content.
func (r *Store) MayReplace(old *Store) error {
	for _, a := range r.AsideImages() {
		img, there := old.Image(a.ID)
		if there && (img.Aside() == nil || a.Absent && img.Shown() == nil) {
			return fault.New(fault.NotReady, "image %s cannot be made anew here, so the copy that has it stays: %s", a.Name, a.Cause)
		}
	}
	return nil
}

// RepairSnapshot is [Waiters.RepairAt] for a snapshot, whose content never changes. It fails with [ErrNotRepairable]
// for blocks that an earlier snapshot also reads.
func (r *Store) RepairSnapshot(v View, index uint64, repair ObjectCopy) error {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if err := r.core.usable(); err != nil {
		return err
	}
	_, snapshot, err := r.catalogue.view(v)
	switch {
	case err != nil:
		return err
	case snapshot == nil:
		return fault.New(fault.Usage, "%v is no snapshot", v)
	}
	r.core.chain.Lock()
	defer r.core.chain.Unlock()
	return r.catalogue.repair(snapshot.layer, index, repair, func(s *Snapshot) bool { return s.position < snapshot.position })
}
