package store

import (
	"encoding/binary"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/geometry"
)

// Limits of an image's attributes.
const (
	// NamesMax is the most names that an image can have.
	NamesMax = 64
	// MetadataMax is the most keys that an image's metadata can have.
	MetadataMax = 256
)

// versions returns the versions that an entry must expect in order to apply an intent. There is one for each image that
// the intent creates or changes: the image's current version, or zero if the image does not exist.
func (cat *catalogue) versions(intent events.Event) []events.Position {
	switch e := intent.(type) {
	case events.ImageCreated:
		return []events.Position{cat.names[e.Name].versionOrZero()}
	case events.ImageCloned:
		return []events.Position{cat.names[e.Name].versionOrZero()}
	case events.SnapshotsCreated:
		out := make([]events.Position, 0, len(e.Images))
		for _, id := range e.Images {
			out = append(out, cat.images[id].versionOrZero())
		}
		return out
	}
	id, _ := imageOfIntent(intent)
	return []events.Position{cat.images[id].versionOrZero()}
}

func (img *Image) versionOrZero() events.Position {
	if img == nil {
		return 0
	}
	return img.Version()
}

// imageOfIntent returns the existing image that an intent changes, if it changes exactly one.
func imageOfIntent(intent events.Event) (image events.ImageID, ok bool) {
	switch e := intent.(type) {
	case events.ImageResized:
		return e.Image, true
	case events.ImageFilled:
		return e.Image, true
	case events.ImageRemoved:
		return e.Image, true
	case events.ImageRenamed:
		return e.Image, true
	case events.ImageLinked:
		return e.Image, true
	case events.ImageUnlinked:
		return e.Image, true
	case events.ImageFlattened:
		return e.Image, true
	case events.FeatureChanged:
		return e.Image, true
	case events.MetadataSet:
		return e.Image, true
	case events.MetadataRemoved:
		return e.Image, true
	case events.SnapshotLimitChanged:
		return e.Image, true
	}
	image, _, ok = snapshotOfIntent(intent)
	return image, ok
}

// SubjectOf returns the one existing image that an intent changes, and the snapshot of it that the intent concerns.
// Either is zero if there is none.
func SubjectOf(intent events.Event) (events.ImageID, events.SnapshotID) {
	image, _ := imageOfIntent(intent)
	_, snapshot, _ := snapshotOfIntent(intent)
	return image, snapshot
}

// ImagesOf returns the existing images that an intent changes, directly or through their snapshots.
func ImagesOf(intent events.Event) []events.ImageID {
	if e, ok := intent.(events.SnapshotsCreated); ok {
		return e.Images
	}
	if image, ok := imageOfIntent(intent); ok {
		return []events.ImageID{image}
	}
	return nil
}

// snapshotOfIntent returns the existing snapshot that an intent concerns, and its image.
func snapshotOfIntent(intent events.Event) (image events.ImageID, snapshot events.SnapshotID, ok bool) {
	switch e := intent.(type) {
	case events.SnapshotRemoved:
		return e.Image, e.Snapshot, true
	case events.SnapshotRenamed:
		return e.Image, e.Snapshot, true
	case events.SnapshotProtected:
		return e.Image, e.Snapshot, true
	case events.SnapshotUnprotected:
		return e.Image, e.Snapshot, true
	case events.SnapshotRolledBack:
		return e.Image, e.Snapshot, true
	}
	return 0, 0, false
}

// check returns an error unless an intent about images or snapshots can be applied to the present state. The caller
// holds core.applying.
func (cat *catalogue) check(intent events.Event) error {
	switch e := intent.(type) {
	case events.ImageCreated:
		if err := geometry.Check(e.Size, e.ObjectSize); err != nil {
			return err
		}
		return cat.checkNew(e.Image, e.Name)
	case events.ImageCloned:
		return cat.checkClone(e)
	case events.SnapshotsCreated:
		return cat.checkSnapshots(e)
	}
	id, ok := imageOfIntent(intent)
	if !ok {
		return fault.New(fault.Usage, "%T is not an operation", intent)
	}
	img := cat.images[id]
	if img == nil {
		return fault.New(fault.NotFound, "there is no image %d (%T): %w", id, intent, ErrNotFound)
	}
	if _, snapshot, ok := snapshotOfIntent(intent); ok {
		return cat.checkSnapshot(img, snapshot, intent)
	}
	return img.check(intent)
}

// checkNew checks that an image with this number and name can be created.
func (cat *catalogue) checkNew(id events.ImageID, name string) error {
	switch {
	case id == math.MaxUint32: // nextImage must not overflow
		return fault.New(fault.NoSpace, "the directory has no numbers for images left")
	case id < cat.nextImage:
		return fault.New(fault.Exists, "image number %d was used before, the next is %d: it %w", id, cat.nextImage, ErrExists)
	}
	return cat.checkName(name)
}

// checkName checks that a name is valid and free.
func (cat *catalogue) checkName(name string) error {
	if err := events.CheckName(name); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	if cat.names[name] != nil {
		return fault.New(fault.Exists, "image %q %w", name, ErrExists)
	}
	return nil
}

func (cat *catalogue) checkClone(e events.ImageCloned) error {
	s := cat.snapshots[e.Snapshot]
	if s == nil || s.image.id != e.Parent {
		return fault.New(fault.NotFound, "there is no snapshot %d of image %d: %w", e.Snapshot, e.Parent, ErrNotFound)
	}
	if !s.protected {
		return fault.New(fault.Busy, "snapshot %q is not protected: a clone needs that", s.name)
	}
	return cat.checkNew(e.Image, e.Name)
}

// check checks that an intent about an image can be applied.
func (img *Image) check(intent events.Event) error {
	cat := img.catalogue
	a := &img.attributes
	switch e := intent.(type) {
	case events.ImageResized:
		if a.has(events.FeatureReadOnly) {
			return img.errReadOnly()
		}
		return geometry.Check(e.Size, img.objectSize)
	case events.ImageRemoved:
		if n := len(a.snapshots); n > 0 {
			return fault.New(fault.Busy, "image %q has %s", a.names[0], quantity.Count(n, "snapshot", "snapshots")).
				Because(fault.HasSnapshots)
		}
		readyWithImage := func(j Job) bool { return j.ServesParentReads() && j.Involves(img.id) }
		if j, ok := cat.restorePoints.jobs.Find(readyWithImage); ok {
			return fault.New(fault.Busy, "image %q is in job %v, which is ready", a.names[0], j.ID())
		}
	case events.ImageRenamed:
		if err := img.checkHasName(e.From); err != nil {
			return err
		}
		return cat.checkName(e.To)
	case events.ImageLinked:
		if len(a.names) >= NamesMax {
			return fault.New(fault.NoSpace, "image %q has %d names, the most there can be", a.names[0], len(a.names))
		}
		return cat.checkName(e.Name)
	case events.ImageUnlinked:
		if err := img.checkHasName(e.Name); err != nil {
			return err
		}
		if len(a.names) == 1 {
			return fault.New(fault.Busy, "%q is the image's last name: remove the image instead", e.Name)
		}
	case events.ImageFlattened:
		if a.parent == nil {
			return fault.New(fault.Usage, "image %q has no parent", a.names[0])
		}
	case events.FeatureChanged:
		if !slices.Contains(events.Features(), e.Feature) {
			return fault.New(fault.Usage, "there is no feature %.40q", e.Feature)
		}
	case events.MetadataSet:
		return a.checkMetadata(e.Key, e.Value)
	case events.MetadataRemoved:
		if _, ok := a.metadata[e.Key]; !ok {
			return fault.New(fault.NotFound, "image %q has no metadata %.40q: %w", a.names[0], e.Key, ErrNotFound)
		}
	case events.SnapshotLimitChanged:
		if e.Limit > events.SnapshotsMax || int(e.Limit) < len(a.snapshots) {
			return fault.New(fault.Usage, "a limit of %d snapshots: image %q has %d, and the most there can be is %d",
				e.Limit, a.names[0], len(a.snapshots), events.SnapshotsMax)
		}
	}
	return nil
}

func (img *Image) errReadOnly() error {
	return fault.New(fault.ReadOnly, "image %q is read-only", img.names[0])
}

// checkHasName checks that name is one of the image's names.
func (img *Image) checkHasName(name string) error {
	if !slices.Contains(img.names, name) {
		return fault.New(fault.NotFound, "image %q has no name %.40q: %w", img.names[0], name, ErrNotFound)
	}
	return nil
}

func (a *attributes) checkMetadata(key, value string) error {
	if key == "" || len(key) > events.MetadataKeyMax || len(value) > events.MetadataValueMax {
		return fault.New(fault.Usage, "metadata %.40q with %d bytes: a key has 1 to %d bytes, a value at most %d",
			key, len(value), events.MetadataKeyMax, events.MetadataValueMax)
	}
	if _, ok := a.metadata[key]; !ok && len(a.metadata) >= MetadataMax {
		return fault.New(fault.NoSpace, "the image's metadata has %d keys, the most there can be", len(a.metadata))
	}
	return nil
}

// checkSnapshots checks that the images can get a new snapshot.
func (cat *catalogue) checkSnapshots(e events.SnapshotsCreated) error {
	if err := checkSnapshotName(e.Name); err != nil {
		return err
	}
	switch {
	case len(e.Images) == 0:
		return fault.New(fault.Usage, "a snapshot of no image")
	case e.First < cat.nextSnapshot:
		return fault.New(fault.Exists, "snapshot number %d was used before, the next is %d: it %w", e.First, cat.nextSnapshot, ErrExists)
	case uint64(e.First)+uint64(len(e.Images)) > math.MaxUint32:
		return fault.New(fault.NoSpace, "the directory has no numbers for snapshots left")
	}

	seen := make(map[events.ImageID]bool, len(e.Images))
	for _, id := range e.Images {
		img := cat.images[id]
		if img == nil {
			return fault.New(fault.NotFound, "there is no image %d: %w", id, ErrNotFound)
		}
		if seen[id] {
			return fault.New(fault.Usage, "image %d is named twice", id)
		}
		seen[id] = true
		if _, ok := img.attributes.snapshot(e.Name); ok {
			return fault.New(fault.Exists, "snapshot %q of image %q %w", e.Name, img.names[0], ErrExists)
		}
		if uint64(len(img.snapshots)) >= uint64(img.limit) {
			return fault.New(fault.NoSpace, "image %q has %s, its limit",
				img.names[0], quantity.Count(len(img.snapshots), "snapshot", "snapshots"))
		}
	}
	return nil
}

func checkSnapshotName(name string) error {
	if err := events.CheckName(name); err != nil {
		return fault.New(fault.Usage, "snapshot: %w", err)
	}
	return nil
}

// checkSnapshot checks that an intent about a snapshot can be applied.
func (cat *catalogue) checkSnapshot(img *Image, id events.SnapshotID, intent events.Event) error {
	s := cat.snapshots[id]
	if s == nil || s.image != img {
		return fault.New(fault.NotFound, "there is no snapshot %d of image %q: %w", id, img.names[0], ErrNotFound)
	}
	switch e := intent.(type) {
	case events.SnapshotRemoved:
		if s.protected {
			return fault.New(fault.Busy, "snapshot %q is protected", s.name)
		}
	case events.SnapshotRenamed:
		if err := checkSnapshotName(e.Name); err != nil {
			return err
		}
		if _, ok := img.attributes.snapshot(e.Name); ok {
			return fault.New(fault.Exists, "snapshot %q of image %q %w", e.Name, img.names[0], ErrExists)
		}
	case events.SnapshotProtected:
		if s.protected {
			return fault.New(fault.Busy, "snapshot %q is protected already", s.name)
		}
	case events.SnapshotUnprotected:
		if !s.protected {
			return fault.New(fault.Usage, "snapshot %q is not protected", s.name)
		}
		if n := cat.children()[s]; n > 0 {
			return fault.New(fault.Busy, "snapshot %q has %s", s.name, quantity.Count(n, "clone", "clones"))
		}
	case events.SnapshotRolledBack:
		if img.has(events.FeatureReadOnly) {
			return img.errReadOnly()
		}
	}
	return nil
}

// records are the images, snapshots and layers as read from the metadata or received in a first sync.
type records struct {
	images    []ImageRecord
	snapshots []SnapshotRecord
	layers    []LayerRecord
	next      struct {
		image    events.ImageID
		snapshot events.SnapshotID
		layer    LayerID
	}
}

// check rejects inconsistent records.
func (rs *records) check() error {
	layers, err := rs.checkLayers()
	if err != nil {
		return err
	}
	images, err := rs.checkImages(layers)
	if err != nil {
		return err
	}
	if err := rs.checkSnapshots(images, layers); err != nil {
		return err
	}
	return rs.checkParents()
}

// checkLayers requires each layer's parent to be older than the layer, which rules out cycles.
func (rs *records) checkLayers() (map[LayerID]*LayerRecord, error) {
	layers := make(map[LayerID]*LayerRecord, len(rs.layers))
	for i := range rs.layers {
		l := &rs.layers[i]
		if l.ID == 0 || l.ID >= rs.next.layer || layers[l.ID] != nil {
			return nil, corrupt("layer %d contradicts others", l.ID)
		}
		if err := geometry.Check(l.Size, l.ObjectSize); err != nil {
			return nil, corrupt("layer %d: %w", l.ID, err)
		}
		if l.Overlap%BlockSize != 0 || l.Overlap > blockEnd(l.Size) || l.FloorEnd > blockEnd(l.Size) {
			return nil, corrupt("layer %d of %d bytes shows %d of its parent", l.ID, l.Size, l.Overlap)
		}
		layers[l.ID] = l
	}

	for _, l := range layers {
		parent := layers[l.Parent]
		switch {
		case l.Parent == 0 && l.Overlap == 0: // a lowest layer
		case l.Parent == 0, parent == nil, parent.ID >= l.ID, parent.ObjectSize != l.ObjectSize:
			return nil, corrupt("layer %d cannot be based on layer %d", l.ID, l.Parent)
		}
	}
	return layers, nil
}

// checkImages validates the records of the images, and returns them by number. Each image must have an active layer
// (the layer that it writes to) that matches the image, and that is neither another image's active layer nor the parent
// of a layer.
func (rs *records) checkImages(layers map[LayerID]*LayerRecord) (map[events.ImageID]*ImageRecord, error) {
	images := make(map[events.ImageID]*ImageRecord, len(rs.images))
	names := make(map[string]bool)
	taken := make(map[LayerID]bool, len(rs.images))
	for _, l := range rs.layers {
		taken[l.Parent] = true // a parent cannot be an image's active layer
	}
	for i := range rs.images {
		img := &rs.images[i]
		l := layers[img.Layer]
		badNumber := img.ID == 0 || img.ID >= rs.next.image || images[img.ID] != nil
		badLayer := l == nil || taken[img.Layer]
		if badNumber || badLayer {
			return nil, corrupt("image %d contradicts others", img.ID)
		}
		// The layer must have been made for this image, because that image's object locks (stripes) protect an active layer.
		if l.Size != img.Size || l.ObjectSize != img.ObjectSize || l.Owner != img.ID {
			return nil, corrupt("image %d of %d bytes has a layer of %d, made for image %d", img.ID, img.Size, l.Size, l.Owner)
		}
		if err := img.check(names); err != nil {
			return nil, err
		}
		images[img.ID] = img
		taken[img.Layer] = true
	}
	return images, nil
}

// check rejects attributes that no entry can have produced. It adds the image's names to names, the set of those taken.
func (img *ImageRecord) check(names map[string]bool) error {
	if len(img.Links) >= NamesMax || len(img.Metadata) > MetadataMax || img.SnapshotLimit > events.SnapshotsMax {
		return corrupt("image %d exceeds a limit of names, metadata or snapshots", img.ID)
	}
	for _, name := range append([]string{img.Name}, img.Links...) {
		if err := events.CheckName(name); err != nil {
			return corrupt("image %d: %w", img.ID, err)
		}
		if names[name] {
			return corrupt("image %d has the name of another image", img.ID)
		}
		names[name] = true
	}
	for i, feature := range img.Features {
		outOfOrder := i > 0 && feature <= img.Features[i-1]
		if !slices.Contains(events.Features(), feature) || outOfOrder {
			return corrupt("image %d has the feature %.40q", img.ID, feature)
		}
	}
	for key, value := range img.Metadata {
		if err := new(attributes).checkMetadata(key, value); err != nil {
			return corrupt("image %d: %w", img.ID, err)
		}
	}
	return nil
}

// checkSnapshots requires each snapshot to have a unique number and name, an image, and a closed layer that matches it.
func (rs *records) checkSnapshots(images map[events.ImageID]*ImageRecord, layers map[LayerID]*LayerRecord) error {
	type named struct {
		image events.ImageID
		name  string
	}
	ids := make(map[events.SnapshotID]bool, len(rs.snapshots))
	names := make(map[named]bool, len(rs.snapshots))
	active := make(map[LayerID]bool, len(images))
	for _, img := range images {
		active[img.Layer] = true
	}
	for _, s := range rs.snapshots {
		img := images[s.Image]
		l := layers[s.Layer]
		name := named{s.Image, s.Name}
		badNumber := s.ID == 0 || s.ID >= rs.next.snapshot || ids[s.ID]
		badLayer := l == nil || active[s.Layer]
		if badNumber || names[name] || img == nil || badLayer {
			return corrupt("snapshot %d contradicts others", s.ID)
		}
		if l.Size != s.Size || l.ObjectSize != img.ObjectSize {
			return corrupt("snapshot %d of %d bytes has a layer of %d", s.ID, s.Size, l.Size)
		}
		if err := events.CheckName(s.Name); err != nil {
			return corrupt("snapshot %d: %w", s.ID, err)
		}
		ids[s.ID] = true
		names[name] = true
	}
	return nil
}

// checkParents requires the parent of each clone to be a protected snapshot.
func (rs *records) checkParents() error {
	protected := make(map[events.SnapshotID]bool)
	for _, s := range rs.snapshots {
		protected[s.ID] = s.Protected
	}
	for _, img := range rs.images {
		if img.Parent != 0 && !protected[img.Parent] {
			return corrupt("image %d is a clone of snapshot %d, which is missing or not protected", img.ID, img.Parent)
		}
	}
	return nil
}

// readRecords reads images, snapshots and layers. It also returns the layers with their local file details.
func readRecords(tx *bbolt.Tx, s state) (rs records, layers []layerRecord, err error) {
	rs.next.image = s.nextImage
	rs.next.snapshot = s.nextSnapshot
	rs.next.layer = s.nextLayer

	err = each(tx, bucketImages, 4, s.images, func(key []byte, d *decoder) error {
		record := d.graftedImage()
		rs.images = append(rs.images, record)
		return checkKey(d, key, uint32(record.ID))
	})
	if err != nil {
		return rs, nil, err
	}

	err = each(tx, bucketSnapshots, 4, s.snapshots, func(key []byte, d *decoder) error {
		record := d.snapshot()
		rs.snapshots = append(rs.snapshots, record)
		return checkKey(d, key, uint32(record.ID))
	})
	if err != nil {
		return rs, nil, err
	}

	taken := make(map[uint32]bool)
	err = each(tx, bucketLayers, 4, s.layers, func(key []byte, d *decoder) error {
		record := d.layer()
		if !d.Failed() && (record.number >= s.nextFile || taken[record.number]) {
			return corrupt("layer %d in the metadata has the file %d", record.ID, record.number)
		}
		taken[record.number] = true
		rs.layers = append(rs.layers, record.LayerRecord)
		layers = append(layers, record)
		return checkKey(d, key, uint32(record.ID))
	})
	return rs, layers, err
}

// checkKey returns an error if the record with the number id is stored under another key. If the record could not be
// decoded, it returns nil, because the function named each, which iterates over the records, reports that.
func checkKey(d *decoder, key []byte, id uint32) error {
	if !d.Failed() && id != binary.BigEndian.Uint32(key) {
		return corrupt("record %d in the metadata lies under %x", id, key)
	}
	return nil
}
