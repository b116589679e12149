package store

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/geometry"
)

// operations tracks the operations that have started and not finished. A finish applies the intent to the catalogue.
type operations struct {
	core      *core
	catalogue *catalogue
	jobs      *Jobs

	// Guarded by core.applying.
	unfinished []Operation       // by start
	started    []Operation       // since the last checkpoint
	ended      []events.Position // likewise
}

// start records an operation as unfinished. Nothing else changes.
func (ops *operations) start(e events.OperationStarted, at stamp) error {
	if e.Intent == nil {
		return corrupt("entry %v starts no operation", at.position)
	}
	o := Operation{at.position, e.Intent}
	ops.unfinished = append(ops.unfinished, o)
	ops.started = append(ops.started, o)
	ops.core.metaDirty = true
	return nil
}

// finish applies an operation's intent, or just drops the operation if it failed. The finish of an unknown operation
// changes nothing.
func (ops *operations) finish(e events.OperationFinished, at stamp, before []events.Position) error {
	i, found := ops.index(e.Started)
	if !found {
		return nil
	}
	// Remove it first, because a restore point records the operations that remain unfinished after it.
	intent := ops.unfinished[i].Intent
	was := ops.unfinished
	ops.unfinished = slices.Delete(slices.Clone(was), i, i+1)
	if e.Failure == "" {
		if err := ops.execute(intent, at, before); err != nil {
			ops.unfinished = was
			return err
		}
	}
	ops.ended = append(ops.ended, e.Started)
	ops.core.metaDirty = true
	return nil
}

// index returns the place in unfinished of the operation that started at a position, and whether there is one.
func (ops *operations) index(started events.Position) (int, bool) {
	byStart := func(o Operation, at events.Position) int { return cmp.Compare(o.Started, at) }
	return slices.BinarySearchFunc(ops.unfinished, started, byStart)
}

// intentOf returns the intent that an entry other than a change of data is about to apply, or nil for none.
func (ops *operations) intentOf(e events.Event) events.Event {
	switch e := e.(type) {
	case events.Flushed, events.OperationStarted:
		return nil
	case events.OperationFinished:
		if i, found := ops.index(e.Started); found && e.Failure == "" {
			return ops.unfinished[i].Intent
		}
		return nil
	}
	return e
}

// execute applies the intent of a finished operation. before holds the versions that the entry expects.
func (ops *operations) execute(intent events.Event, at stamp, before []events.Position) error {
	if e, ok := intent.(events.SnapshotsFrozen); ok {
		ops.catalogue.markFrozen(e)
		return nil
	}
	switch {
	case isOfJobs(intent):
		return ops.jobs.apply(intent, at)
	case isOfSchedules(intent):
		return ops.catalogue.applySchedule(intent, at, before)
	default:
		return ops.catalogue.applyIntent(intent, at, before)
	}
}

// isOfJobs reports whether an intent concerns a job or restore points.
func isOfJobs(intent events.Event) bool {
	switch intent.(type) {
	case events.JobCreated, events.JobChanged, events.JobBecameReady, events.JobDecided, events.JobConcluded,
		events.HistoryConfigured, events.RestorePointSet, events.RestorePointsDropped, events.ImageRestored:
		return true
	}
	return false
}

// isOfSchedules reports whether an intent changes the table of schedules.
func isOfSchedules(intent events.Event) bool {
	switch intent.(type) {
	case events.ScheduleSet, events.ScheduleRemoved, events.ScheduleRan:
		return true
	}
	return false
}

// gatherRecords adds to a checkpoint the operations that have started or finished since the last one.
func (ops *operations) gatherRecords(c *commit) {
	c.operations = slices.DeleteFunc(ops.started, func(o Operation) bool {
		return slices.Contains(ops.ended, o.Started)
	})
	c.goneOperations = ops.ended
	ops.ended = nil
	ops.started = nil
}

func (ops *operations) load(tx *bbolt.Tx, count uint64) error {
	return each(tx, bucketOperations, 8, count, func(key []byte, d *decoder) error {
		o, err := d.operation(events.Position(binary.BigEndian.Uint64(key)))
		ops.unfinished = append(ops.unfinished, o)
		return err
	})
}

// stamp locates an entry: its position, the version that it assigns, and when its message was published.
type stamp struct {
	position events.Position
	version  events.Position
	time     events.Instant
	bytes    uint64 // of the history, up to the end of its message
}

// applyIntent validates and applies an intent. It is idempotent: an entry that was applied before changes nothing.
func (cat *catalogue) applyIntent(intent events.Event, at stamp, before []events.Position) error {
	if cat.alreadyApplied(intent, at.version) {
		return nil
	}
	have := cat.versions(intent)
	if len(before) != len(have) {
		return corrupt("entry %v carries %d versions where %d were expected", at.position, len(before), len(have))
	}
	image, changesExisting := imageOfIntent(intent)
	createsImage := !changesExisting && !isSnapshots(intent)
	for i, want := range before {
		// An image that the intent creates must not exist, whatever version the entry expects.
		if have[i] != want || (createsImage && have[i] != 0) {
			return &MismatchError{Position: at.position, Image: imageAt(intent, i, image), Record: true, Want: want, Have: have[i]}
		}
	}
	if err := cat.check(intent); err != nil {
		return corrupt("entry %v cannot be applied: %w", at.position, err)
	}
	if err := cat.execute(intent, at); err != nil {
		return fmt.Errorf("apply entry %v: %w", at.position, err)
	}
	return nil
}

func isSnapshots(intent events.Event) bool {
	_, ok := intent.(events.SnapshotsCreated)
	return ok
}

// imageAt returns the image that the i-th expected version in an intent's entry belongs to. For an intent that changes
// one existing image, that is the parameter image, which the caller has from imageOfIntent.
func imageAt(intent events.Event, i int, image events.ImageID) events.ImageID {
	switch e := intent.(type) {
	case events.ImageCreated:
		return e.Image
	case events.ImageCloned:
		return e.Image
	case events.SnapshotsCreated:
		return e.Images[i]
	}
	return image
}

// alreadyApplied reports whether an intent was applied before, by an entry that assigns the given version. That is so
// if the image that the intent creates or changes already has this version.
func (cat *catalogue) alreadyApplied(intent events.Event, version events.Position) bool {
	hasVersion := func(id events.ImageID) bool { return cat.images[id].versionOrZero() == version }
	switch e := intent.(type) {
	case events.ImageCreated:
		return hasVersion(e.Image)
	case events.ImageCloned:
		return hasVersion(e.Image)
	case events.SnapshotsCreated:
		return len(e.Images) > 0 && hasVersion(e.Images[0])
	}
	id, _ := imageOfIntent(intent)
	return hasVersion(id)
}

// execute applies a validated intent.
func (cat *catalogue) execute(intent events.Event, at stamp) error {
	switch e := intent.(type) {
	case events.ImageCreated:
		cat.createImage(e, at)
		return nil
	case events.ImageCloned:
		cat.cloneImage(e, at)
		return nil
	case events.SnapshotsCreated:
		cat.createSnapshots(e, at)
		return nil
	}
	id, _ := imageOfIntent(intent)
	img := cat.images[id]
	var err error
	if _, snapshot, ok := snapshotOfIntent(intent); ok {
		cat.changeSnapshot(cat.snapshots[snapshot], intent, at)
	} else {
		err = cat.changeImage(img, intent, at)
	}
	img.version.Store(uint64(at.version))
	img.stale = true
	cat.core.metaDirty = true
	return err
}

func (cat *catalogue) createImage(e events.ImageCreated, at stamp) {
	img := cat.newImage(e.Image, e.ObjectSize, e.Size, at.version)
	l := cat.layers.create(img.id, img.objectSize, e.Size, nil)
	cat.addImage(img, l, attributes{names: []string{e.Name}, limit: events.SnapshotsMax})
}

// cloneImage creates an image on top of a snapshot's layer. Until they are changed, the clone's objects have the
// version of the clone's entry, not the versions that they have in the snapshot. The layer's field floor holds that
// default version. If this copy lacks the snapshot's content, the clone is quarantined.
func (cat *catalogue) cloneImage(e events.ImageCloned, at stamp) {
	s := cat.snapshots[e.Snapshot]
	img := cat.newImage(e.Image, s.image.objectSize, s.size, at.version)
	l := cat.layers.create(img.id, img.objectSize, s.size, s.layer)
	l.floor = at.version
	l.floorEnd = l.overlap
	cat.addImage(img, l, attributes{names: []string{e.Name}, limit: events.SnapshotsMax, parent: s})
	if s.lacksContent() {
		cause := "its parent snapshot has no content here: " + s.image.quarantine.Cause
		img.setQuarantine(Quarantine{From: at.position, Since: at.time, Absent: true, Cause: cause})
	}
}

// newImage returns an image that has no layer yet.
func (cat *catalogue) newImage(id events.ImageID, objectSize, size uint64, version events.Position) *Image {
	img := &Image{core: cat.core, catalogue: cat, id: id, objectSize: objectSize}
	img.size.Store(size)
	img.version.Store(uint64(version))
	return img
}

// addImage registers an image.
func (cat *catalogue) addImage(img *Image, active *layer, a attributes) {
	img.active = active
	img.attributes = a
	img.stale = true
	cat.core.metaDirty = true
	cat.nextImage = max(cat.nextImage, img.id+1)
	cat.core.mu.Lock()
	defer cat.core.mu.Unlock()
	cat.images[img.id] = img
	for _, name := range a.names {
		cat.names[name] = img
	}
}

// changeImage applies an intent about an image.
func (cat *catalogue) changeImage(img *Image, intent events.Event, at stamp) error {
	switch e := intent.(type) {
	case events.ImageResized:
		if img.quarantine != nil {
			return nil // a quarantined image keeps its size
		}
		return cat.resizeImage(img, e.Size, at)
	case events.ImageFilled:
		if err := cat.fillImage(img, e, at); err != nil {
			// The caller gives the image the entry's version even after an error. Unless the store fails, a retry of the
			// entry would see that version, and skip the entry as already applied.
			return cat.core.fail(err)
		}
	case events.ImageRemoved:
		toTrash := cat.trash.mayRetain(img) && !cat.trash.stopped
		cat.removeImage(img, at, toTrash)
	case events.ImageRenamed:
		img.rename(e.From, e.To)
	case events.ImageLinked:
		img.rename("", e.Name)
	case events.ImageUnlinked:
		img.rename(e.Name, "")
	default:
		img.change(func(a *attributes) { a.apply(intent) })
	}
	return nil
}

// apply applies an intent that changes only attributes.
func (a *attributes) apply(intent events.Event) {
	switch e := intent.(type) {
	case events.ImageFlattened:
		a.parent = nil
		a.grafted = false
	case events.FeatureChanged:
		features := slices.DeleteFunc(slices.Clone(a.features), func(f string) bool { return f == e.Feature })
		if e.Enabled {
			features = append(features, e.Feature)
			slices.Sort(features)
		}
		a.features = features
	case events.MetadataSet:
		metadata := maps.Clone(a.metadata)
		if metadata == nil {
			metadata = make(map[string]string)
		}
		metadata[e.Key] = e.Value
		a.metadata = metadata
	case events.MetadataRemoved:
		a.metadata = maps.Clone(a.metadata)
		delete(a.metadata, e.Key)
	case events.SnapshotLimitChanged:
		a.limit = e.Limit
	}
}

// rename replaces a name. An empty from adds a name, and an empty to removes one.
func (img *Image) rename(from, to string) {
	img.change(func(a *attributes) {
		names := slices.Clone(a.names)
		i := slices.Index(names, from)
		switch {
		case i < 0:
			names = append(names, to)
		case to == "":
			names = slices.Delete(names, i, i+1)
		default:
			names[i] = to
		}
		a.names = names
		delete(img.catalogue.names, from)
		if to != "" {
			img.catalogue.names[to] = img
		}
	})
}

// resizeImage resizes an image. The range in which the layers below show through (overlap) shrinks with the image, but
// never grows again, so data that were cut off do not return. The same holds for the range in which the layer's default
// version applies (floorEnd).
func (cat *catalogue) resizeImage(img *Image, size uint64, at stamp) error {
	img.lockAll()
	defer img.unlockAll()
	l := img.active
	from := l.size
	if size < from {
		if err := cat.shrink(img, from, size, at); err != nil {
			l.interrupted.Store(true)
			return fmt.Errorf("shrink image %d: %w", img.id, err)
		}
	}

	cat.core.chain.Lock()
	defer cat.core.chain.Unlock()
	l.objects = l.objects.resized(objectCount(size, img.objectSize))
	l.size = size
	l.overlap = min(l.overlap, blockEnd(size))
	l.floorEnd = min(l.floorEnd, blockEnd(size))
	l.stale = true
	img.size.Store(size)
	return nil
}

// shrink drops an image's data beyond its new end. from and to are the old and the new size in bytes. An object that
// contains the new end is cut there, and gets the entry's position as its version.
//
// The file is not truncated, and only gets holes. So the blocks that the last checkpoint lists as allocated can still
// be read after a crash. The caller holds all object locks of the image.
func (cat *catalogue) shrink(img *Image, from, to uint64, at stamp) error {
	l := img.active
	for _, t := range cat.tracked {
		t.beforeShrink(img, to)
	}

	count := objectCount(to, img.objectSize)
	cat.layers.missing -= l.drop(count)
	punchFrom := count * img.objectSize
	if index, ok := Boundary(from, to, img.objectSize); ok {
		o := l.objects.ensure(index)
		// An object that a first sync copied after this entry already includes it, and possibly later ones.
		alreadyShrunk := cat.progress.catchingUp() && o.version >= at.position
		if !alreadyShrunk {
			if err := l.discard(o, index, to-index*img.objectSize, img.objectSize); err != nil {
				return err
			}
			o.version = at.position
			l.touch(o, index)
			punchFrom = blockEnd(to)
		}
	}
	return l.punch(punchFrom, objectCount(from, img.objectSize)*img.objectSize)
}

// removeImage removes an image. If toTrash is set, the image goes to the trash and its layers stay.
func (cat *catalogue) removeImage(img *Image, at stamp, toTrash bool) {
	img.lockAll()
	defer img.unlockAll()
	for _, t := range cat.tracked {
		t.beforeRemoval(img)
	}
	img.removed.Store(true)
	for i := range img.stripes {
		img.stripes[i].staged = nil
	}
	if img.recorded {
		cat.goneImages = append(cat.goneImages, img.id)
	}

	cat.core.mu.Lock()
	delete(cat.images, img.id)
	for _, name := range img.names {
		if cat.names[name] == img { // otherwise a pivot has given the name to the clone
			delete(cat.names, name)
		}
	}
	cat.core.mu.Unlock()

	cat.core.chain.Lock()
	defer cat.core.chain.Unlock()
	if toTrash {
		cat.trash.retain(img, at)
		return
	}
	cat.dropUnreferenced(img.active)
}

// createSnapshots closes the active layer of each image and puts a new one on top, in constant time.
func (cat *catalogue) createSnapshots(e events.SnapshotsCreated, at stamp) {
	for i, id := range e.Images {
		img := cat.images[id]
		closed := cat.closeLayer(img)
		s := &Snapshot{
			catalogue: cat, objectSize: img.objectSize, image: img,
			id: e.First + events.SnapshotID(i), name: e.Name, size: closed.size, position: at.version,
			created: at.time, group: e.Group, layer: closed, removed: make(chan struct{}), stale: true,
		}
		cat.snapshots[s.id] = s
		cat.nextSnapshot = max(cat.nextSnapshot, s.id+1)
		img.version.Store(uint64(at.version))
		img.change(func(a *attributes) { a.snapshots = append(slices.Clone(a.snapshots), s) })
	}
}

// closeLayer puts a new empty layer on top of the layer that an image writes to. It returns the old layer, whose
// content no longer changes.
func (cat *catalogue) closeLayer(img *Image) (closed *layer) {
	closed = img.active
	img.activate(cat.layers.create(img.id, img.objectSize, closed.size, closed))
	return closed
}

// activate makes l the layer that the image writes to, and gives the image that layer's size. Both change under the
// same locks, because reads of data that are logged but not yet applied are checked against the size.
func (img *Image) activate(l *layer) {
	img.lockAll()
	defer img.unlockAll()
	img.core.chain.Lock()
	defer img.core.chain.Unlock()
	img.active = l
	img.size.Store(l.size)
	img.stale = true
}

// changeSnapshot applies an intent about a snapshot.
func (cat *catalogue) changeSnapshot(s *Snapshot, intent events.Event, at stamp) {
	switch e := intent.(type) {
	case events.SnapshotRemoved:
		cat.removeSnapshot(s)
	case events.SnapshotRenamed:
		s.change(func() { s.name = e.Name })
		cat.unschedule(s.id)
	case events.SnapshotProtected:
		s.change(func() { s.protected = true })
	case events.SnapshotUnprotected:
		s.change(func() { s.protected = false })
	case events.SnapshotRolledBack:
		cat.rebase(s.image, s.layer, s.size, blockEnd(s.size), at)
	}
}

// markFrozen records that snapshots are frozen, if they still exist.
func (cat *catalogue) markFrozen(e events.SnapshotsFrozen) {
	for _, id := range e.Snapshots {
		if s := cat.snapshots[id]; s != nil {
			s.change(func() { s.frozen = true })
		}
	}
}

// removeSnapshot removes a snapshot. Its layer stays while it is referenced, and Compact frees the data that are no
// longer visible.
func (cat *catalogue) removeSnapshot(s *Snapshot) {
	if s.recorded {
		cat.goneSnapshots = append(cat.goneSnapshots, s.id)
	}
	delete(cat.snapshots, s.id)
	cat.unschedule(s.id)
	s.image.change(func(a *attributes) {
		a.snapshots = slices.DeleteFunc(slices.Clone(a.snapshots), func(o *Snapshot) bool { return o == s })
	})
	cat.core.chain.Lock()
	defer cat.core.chain.Unlock()
	close(s.removed)
	cat.dropUnreferenced(s.layer)
}

// rebase replaces an image's content, as in a rollback or a restore. The image gets a new empty layer of the given size
// on top of the layer below, whose first overlap bytes show through. The image's old layer is dropped unless something
// else references it.
//
// Versions must never decrease, although the content may be older. So every object gets the entry's version, through
// the layer's default version (floor).
func (cat *catalogue) rebase(img *Image, below *layer, size, overlap uint64, at stamp) {
	if img.quarantine != nil {
		// A quarantined image keeps its content. The other copies create a layer, so skip its number. Later layers then
		// get the same numbers in every copy.
		cat.layers.next++
		return
	}
	old := img.active
	l := cat.layers.create(img.id, img.objectSize, size, below)
	l.overlap = overlap
	l.floor = at.version
	l.floorEnd = blockEnd(size)
	for _, t := range cat.tracked {
		t.beforeRebase(img, l)
	}
	img.activate(l)
	cat.core.chain.Lock()
	defer cat.core.chain.Unlock()
	cat.dropUnreferenced(old)
}

// checkRestored checks that an image can be restored as an entry describes.
func (cat *catalogue) checkRestored(e events.ImageRestored) error {
	if err := geometry.Check(e.Size, e.ObjectSize); err != nil {
		return err
	}
	img := cat.images[e.Image]
	parent := cat.snapshots[e.Parent]
	everExisted := e.Image != 0 && e.Image < cat.nextImage
	badNames := len(e.Names) == 0 || len(e.Names) > NamesMax
	badOverlap := e.Overlap%BlockSize != 0 || e.Overlap > blockEnd(e.Size)
	overlapsNothing := e.Layer == 0 && e.Overlap != 0
	validParent := parent != nil && parent.protected && parent.image != img
	switch {
	case !everExisted || (img != nil && img.objectSize != e.ObjectSize):
		return fault.New(fault.NotFound, "there never was such an image %d: %w", e.Image, ErrNotFound)
	case badNames || badOverlap || overlapsNothing:
		return fault.New(fault.Usage, "image %d cannot have %d names and show %d bytes of layer %d",
			e.Image, len(e.Names), e.Overlap, e.Layer)
	case e.Parent != 0 && !validParent:
		return fault.New(fault.NotFound, "image %d cannot be a clone of snapshot %d: %w", e.Image, e.Parent, ErrNotFound)
	}

	for i, name := range e.Names {
		if slices.Contains(e.Names[:i], name) {
			return fault.New(fault.Usage, "the name %.40q is given twice", name)
		}
		if img != nil && cat.names[name] == img {
			continue
		}
		if err := cat.checkName(name); err != nil {
			return err
		}
	}
	return nil
}

// restoreImage rebases an image onto a layer, and first recreates it if it was removed. Its snapshots and metadata
// stay.
func (cat *catalogue) restoreImage(e events.ImageRestored, below *layer, at stamp) {
	img := cat.images[e.Image]
	if img == nil {
		cat.createImage(events.ImageCreated{Image: e.Image, Name: e.Names[0], Size: e.Size, ObjectSize: e.ObjectSize}, at)
		img = cat.images[e.Image]
	}
	img.version.Store(uint64(at.version))
	img.change(func(a *attributes) {
		for _, name := range a.names {
			delete(cat.names, name)
		}
		for _, name := range e.Names {
			cat.names[name] = img
		}
		a.names = slices.Clone(e.Names)
		a.features = nil
		a.parent = cat.snapshots[e.Parent]
		a.grafted = true
	})
	cat.rebase(img, below, e.Size, e.Overlap, at)
}
