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

// Lookup returns an image by its name.
// Its [Identity.ImageUUID] stands for a name.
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

// Check reports whether what an operation intends could be made true now, as of the
// messages applied, and returns the versions that the entry names which makes it true. It
// looks at metadata, and at what the filesystem can hold, and changes nothing. The owner decides by it, recovery does, and
// so does Apply. An error has one of the codes exists, not_found, busy, usage, read_only
// and no_space.
//
// A number that the intent gives out is demanded to be new, but need not be the next one.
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

// Outline returns the replica's outline as of the last message applied. It fails with
// [ErrSyncing] while the replica is not consistent.
func (r *Store) Outline() (Outline, error) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if !r.progress.consistent() {
		return Outline{}, fault.New(fault.NotReady, "describe the directory: %w", ErrSyncing)
	}
	return r.catalogue.outline(r.operations.unfinished), nil
}

// ChangedSince counts the objects of images that changed behind a position of this history.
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

// HasLater reports whether the image, or an object of it, has a version behind a position.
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

// ImagesChangedSince returns the images, by number, that have something which was not there
// at a position of this history.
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

// AsideImages returns the images that were set aside, by number.
func (r *Store) AsideImages() []AsideImage { return r.catalogue.asideImages() }

// Whole returns an error that names the images which were set aside, if there are any: a copy
// without them is no source for another.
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

// MayReplace returns an error if this copy lacks an image that another one shows whole, or the
// last that is left of one: it must not take the place of that.
func (r *Store) MayReplace(old *Store) error {
	for _, a := range r.AsideImages() {
		img, there := old.Image(a.ID)
		if there && (img.Aside() == nil || a.Absent && img.Shown() == nil) {
			return fault.New(fault.NotReady, "image %s cannot be made anew here, so the copy that has it stays: %s", a.Name, a.Cause)
		}
	}
	return nil
}

// RepairSnapshot is [Witnesses.RepairAt] for a snapshot, whose content never changes. Blocks
// that an earlier snapshot reads as well are [ErrNotRepairable].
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
