package store

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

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
