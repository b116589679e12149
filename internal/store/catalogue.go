package store

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// catalogue holds a store's images with their names and snapshots. It validates and applies intents, and drops layers
// that are no longer referenced.
type catalogue struct {
	core          *core
	progress      *progress
	layers        *layerStore
	parcels       parcels
	trash         *Trash
	restorePoints *RestorePoints
	schedules     schedules

	// Guarded by core.mu.
	images map[events.ImageID]*Image
	names  map[string]*Image

	// Guarded by core.applying.
	snapshots     map[events.SnapshotID]*Snapshot
	nextImage     events.ImageID
	nextSnapshot  events.SnapshotID
	goneImages    []events.ImageID    // to be deleted by the next checkpoint
	goneSnapshots []events.SnapshotID // likewise
	// formerNamesStale is set if the [FormerNames] differ from the metadata.
	formerNamesStale bool

	tracked []*changes // of each [Tracker]; guarded by core.applying
}

// View names content that can be read: that of an image, or of one of its snapshots.
type View struct {
	Image    events.ImageID    `json:"image"`
	Snapshot events.SnapshotID `json:"snapshot"` // 0: the image's current content
}

// String names the view in an error.
func (v View) String() string {
	if v.Snapshot == 0 {
		return fmt.Sprintf("image %d", v.Image)
	}
	return fmt.Sprintf("snapshot %d of image %d", v.Snapshot, v.Image)
}

// view resolves a view. The snapshot is nil for an image's own content.
func (cat *catalogue) view(v View) (*Image, *Snapshot, error) {
	cat.core.mu.RLock()
	defer cat.core.mu.RUnlock()
	img := cat.images[v.Image]
	if img == nil {
		return nil, nil, fault.New(fault.NotFound, "%v: %w", v, ErrNotFound)
	}
	if v.Snapshot == 0 {
		return img, nil, nil
	}
	for _, s := range img.snapshots {
		if s.id == v.Snapshot {
			return img, s, nil
		}
	}
	return nil, nil, fault.New(fault.NotFound, "%v: %w", v, ErrNotFound)
}

// children counts the clones of each snapshot. The caller holds core.applying.
func (cat *catalogue) children() map[*Snapshot]int {
	out := make(map[*Snapshot]int)
	for _, img := range cat.images {
		if img.parent != nil {
			out[img.parent]++
		}
	}
	return out
}

// references counts the references to each layer from other layers, images, snapshots, the trash and restore points.
func (cat *catalogue) references() map[*layer]int {
	refs := make(map[*layer]int, len(cat.layers.byID))
	for _, l := range cat.layers.byID {
		if l.parent != nil {
			refs[l.parent]++
		}
	}
	for _, img := range cat.images {
		refs[img.active]++
	}
	for _, s := range cat.snapshots {
		refs[s.layer]++
	}
	for _, t := range cat.trash.images {
		refs[t.Content.layer]++
	}
	for id, n := range cat.restorePoints.layerRefs {
		refs[cat.layers.byID[id]] += n
	}
	return refs
}

// dropUnreferenced drops each of the given layers if nothing references it any more, and then any ancestors that are
// left without a reference. The caller holds core.chain, so no reader can reach these layers.
func (cat *catalogue) dropUnreferenced(layers ...*layer) {
	refs := cat.references()
	for _, l := range layers {
		for l != nil && refs[l] == 0 && cat.layers.byID[l.id] == l {
			cat.layers.drop(l)
			l = l.parent
			refs[l]--
		}
	}
}

// checkReferences returns an internal error if one of two invariants is broken: an image writes to a layer that a
// snapshot or another layer is based on, or a layer that is to be deleted is still referenced. Reads would notice
// neither mistake while the files are open, but a checkpoint would make it permanent. The caller holds core.applying.
func (cat *catalogue) checkReferences() error {
	closed := cat.snapshotted()
	for _, l := range cat.layers.byID {
		closed[l.parent] = true
	}
	for _, img := range cat.images {
		if closed[img.active] {
			return fault.New(fault.Internal,
				"broken invariant: image %d writes to layer %d, which a snapshot or another layer shows", img.id, img.active.id)
		}
	}
	if len(cat.layers.dropped) == 0 {
		return nil
	}
	refs := cat.references()
	for _, l := range cat.layers.dropped {
		if refs[l] > 0 {
			return fault.New(fault.Internal, "broken invariant: layer %d is to be deleted, but is still referenced", l.id)
		}
	}
	return nil
}

// layerSet is a set of layers that includes their ancestors.
type layerSet map[*layer]bool

func (s layerSet) add(l *layer) {
	for ; l != nil && !s[l]; l = l.parent {
		s[l] = true
	}
}

// live returns the layers in the chain of an image or a snapshot.
func (cat *catalogue) live() layerSet {
	live := make(layerSet, len(cat.layers.byID))
	for _, img := range cat.images {
		live.add(img.active)
	}
	for _, s := range cat.snapshots {
		live.add(s.layer)
	}
	return live
}

// liveWithRestorePoints is live plus the chains of restore points.
func (cat *catalogue) liveWithRestorePoints() layerSet {
	live := cat.live()
	for id := range cat.restorePoints.layerRefs {
		live.add(cat.layers.byID[id])
	}
	return live
}

// snapshotted returns the layers that snapshots reference directly.
func (cat *catalogue) snapshotted() map[*layer]bool {
	closed := make(map[*layer]bool, len(cat.snapshots))
	for _, s := range cat.snapshots {
		closed[s.layer] = true
	}
	return closed
}

// layerGroup returns the layers that users see as the one layer l, from the top down. These are l, and the image's
// layers below l that remain separate only for internal reasons: a restore point retains the layer, or the layer came
// from a parcel and is not merged yet. The group ends above the layer of a snapshot.
func (cat *catalogue) layerGroup(img *Image, l *layer) []*layer {
	all := []*layer{l}
	for l = l.parent; l != nil && l.owner == img.id; l = l.parent {
		retained := cat.restorePoints.layerRefs[l.id] > 0
		upper := all[len(all)-1]
		if !retained && !upper.isOnParcel() {
			break
		}
		if slices.ContainsFunc(img.snapshots, func(s *Snapshot) bool { return s.layer == l }) {
			break
		}
		all = append(all, l)
	}
	return all
}

// usage returns how many objects hold data, and how many bytes, in the layer top and in the layers that users see as
// part of it (see layerGroup). If those are several layers, the results are upper bounds, because the layers may have
// the same blocks.
func (cat *catalogue) usage(img *Image, top *layer) (objects, bytes uint64) {
	for _, l := range cat.layerGroup(img, top) {
		objects += l.filled
		bytes += l.used * BlockSize
	}
	return min(objects, top.objects.count), min(bytes, blockEnd(top.size))
}

// layerRecords returns the records of all layers by number, except those that only the local trash references.
func (cat *catalogue) layerRecords() []LayerRecord {
	out := make([]LayerRecord, 0, len(cat.layers.byID))
	for l := range cat.liveWithRestorePoints() {
		out = append(out, l.record())
	}
	slices.SortFunc(out, func(a, b LayerRecord) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// records returns the records of all images and snapshots, by number.
func (cat *catalogue) records() (images []ImageRecord, snapshots []SnapshotRecord) {
	for _, img := range cat.images {
		images = append(images, img.record())
	}
	for _, s := range cat.snapshots {
		snapshots = append(snapshots, s.record())
	}
	slices.SortFunc(images, func(a, b ImageRecord) int { return cmp.Compare(a.ID, b.ID) })
	slices.SortFunc(snapshots, func(a, b SnapshotRecord) int { return cmp.Compare(a.ID, b.ID) })
	return images, snapshots
}

// lockLayer blocks the readers of a layer, and of the links between layers, until the returned function is called. If
// an image writes to the layer, that takes the image's object locks as well as core.chain. The caller holds
// core.applying.
func (cat *catalogue) lockLayer(l *layer) (unlock func()) {
	img := cat.images[l.owner]
	if img == nil || img.active != l {
		cat.core.chain.Lock()
		return cat.core.chain.Unlock
	}
	img.lockAll()
	cat.core.chain.Lock()
	return func() {
		cat.core.chain.Unlock()
		img.unlockAll()
	}
}

// lockObject blocks readers of one object of a layer until the returned function is called. The caller holds
// core.applying.
func (cat *catalogue) lockObject(l *layer, index uint64) (unlock func()) {
	var s *stripe
	if img := cat.images[l.owner]; img != nil && img.active == l {
		s = img.stripe(index)
		s.mu.Lock()
	}
	cat.core.chain.Lock()
	return func() {
		cat.core.chain.Unlock()
		if s != nil {
			s.mu.Unlock()
		}
	}
}

// gatherRecords adds to the checkpoint c the images, snapshots and schedules that were changed or removed since the
// last checkpoint. It marks all of them as saved, so the caller must commit c.
func (cat *catalogue) gatherRecords(c *commit) {
	for _, img := range cat.images {
		if img.stale {
			c.images = append(c.images, img.record())
		}
		img.stale = false
		img.recorded = true
	}
	for _, s := range cat.snapshots {
		if s.stale {
			c.snapshots = append(c.snapshots, s.record())
		}
		s.stale = false
		s.recorded = true
	}
	cat.schedules.gather(c)
	cat.gatherFormerNames(c)
	c.goneImages = cat.goneImages
	c.goneSnapshots = cat.goneSnapshots
	cat.goneImages = nil
	cat.goneSnapshots = nil
}

func (img *Image) record() ImageRecord {
	a := &img.attributes
	record := ImageRecord{
		ID: img.id, Name: a.names[0], Size: img.Size(), ObjectSize: img.objectSize, Version: img.Version(),
		Links: a.names[1:], Layer: img.active.id, Features: a.features, Metadata: a.metadata, SnapshotLimit: a.limit,
		Grafted: a.grafted,
	}
	if a.parent != nil {
		record.Parent = a.parent.id
	}
	return record
}

func (s *Snapshot) record() SnapshotRecord {
	return SnapshotRecord{
		ID: s.id, Image: s.image.id, Name: s.name, Size: s.size, Position: s.position, Created: s.created,
		Protected: s.protected, Group: s.group, Layer: s.layer.id, Frozen: s.frozen,
	}
}

// load reads images, snapshots and layers, and links them.
func (cat *catalogue) load(tx *bbolt.Tx, s state) error {
	rs, layers, err := readRecords(tx, s)
	if err != nil {
		return err
	}
	if err := rs.check(); err != nil {
		return fmt.Errorf("metadata: %w", err)
	}
	cat.layers.load(layers, s)
	cat.nextImage = s.nextImage
	cat.nextSnapshot = s.nextSnapshot
	cat.build(&rs)
	cat.core.metaDirty = false
	for _, img := range cat.images {
		img.stale = false
		img.recorded = true
	}
	for _, s := range cat.snapshots {
		s.stale = false
		s.recorded = true
	}
	return nil
}

// build creates images and snapshots from validated records. Their layers must exist.
func (cat *catalogue) build(rs *records) {
	for _, record := range rs.images {
		img := cat.newImage(record.ID, record.ObjectSize, record.Size, record.Version)
		cat.addImage(img, cat.layers.byID[record.Layer], attributes{
			names: append([]string{record.Name}, record.Links...), features: record.Features,
			metadata: record.Metadata, limit: record.SnapshotLimit, grafted: record.Grafted,
		})
	}

	slices.SortFunc(rs.snapshots, func(a, b SnapshotRecord) int { return cmp.Compare(a.ID, b.ID) })
	cat.core.mu.Lock() // readers can find the images already
	defer cat.core.mu.Unlock()
	for _, record := range rs.snapshots {
		img := cat.images[record.Image]
		s := &Snapshot{
			catalogue: cat, objectSize: img.objectSize, image: img,
			id: record.ID, name: record.Name, size: record.Size, position: record.Position, created: record.Created,
			protected: record.Protected, group: record.Group, frozen: record.Frozen, layer: cat.layers.byID[record.Layer],
			removed: make(chan struct{}), stale: true,
		}
		cat.snapshots[s.id] = s
		img.snapshots = append(img.snapshots, s)
	}
	for _, record := range rs.images {
		if record.Parent != 0 {
			cat.images[record.ID].parent = cat.snapshots[record.Parent]
		}
	}
}

// Outline is a directory's state other than data, at a message boundary. It omits layers, so it is the same in every
// copy at the same mark.
type Outline struct {
	History      string            `json:"history"`
	Mark         events.Mark       `json:"mark"`
	Images       []ImageRecord     `json:"images"`
	Snapshots    []SnapshotRecord  `json:"snapshots"`
	Unfinished   []Operation       `json:"unfinished"`
	NextImage    events.ImageID    `json:"next_image"`
	NextSnapshot events.SnapshotID `json:"next_snapshot"`
}

// outline returns the directory's state other than data, in a form that copies can compare. It clears the fields that
// may differ between equal copies, such as the numbers of layers. unfinished are the operations that have started and
// not finished. The caller holds core.applying.
func (cat *catalogue) outline(unfinished []Operation) Outline {
	o := Outline{
		History: cat.progress.currentIdentity().History, Mark: cat.progress.currentApplied(), Unfinished: slices.Clone(unfinished),
		NextImage: cat.nextImage, NextSnapshot: cat.nextSnapshot,
	}
	for _, img := range cat.images {
		record := img.record()
		record.Layer = 0
		record.Grafted = false
		record.Metadata = maps.Clone(record.Metadata)
		o.Images = append(o.Images, record)
	}
	for _, snapshot := range cat.snapshots {
		record := snapshot.record()
		record.Layer = 0
		record.Frozen = false // a copy that an earlier release has made or served lacks the flag
		o.Snapshots = append(o.Snapshots, record)
	}
	slices.SortFunc(o.Images, func(a, b ImageRecord) int { return cmp.Compare(a.ID, b.ID) })
	slices.SortFunc(o.Snapshots, func(a, b SnapshotRecord) int {
		return cmp.Or(cmp.Compare(a.Position, b.Position), cmp.Compare(a.ID, b.ID))
	})
	return o
}

// Difference is one mismatch between two outlines.
type Difference struct {
	Image    string // by name; empty: the directory
	Snapshot string // by name; empty: the image itself
	What     string
}

// Differences compares the outlines of a copy and its source at the same mark.
func (o *Outline) Differences(source *Outline) []Difference {
	var out []Difference
	if o.History != source.History {
		out = append(out, Difference{What: fmt.Sprintf("history %s, at the source %s", o.History, source.History)})
	}
	bothEmpty := len(o.Unfinished) == 0 && len(source.Unfinished) == 0 // DeepEqual tells nil from empty
	if !bothEmpty && !reflect.DeepEqual(o.Unfinished, source.Unfinished) {
		what := fmt.Sprintf("%d unfinished operations, at the source %d", len(o.Unfinished), len(source.Unfinished))
		out = append(out, Difference{What: what})
	}
	if o.NextImage != source.NextImage || o.NextSnapshot != source.NextSnapshot {
		out = append(out, Difference{What: "other numbers for the next image and snapshot than at the source"})
	}

	names := map[events.ImageID]string{}
	for _, record := range slices.Concat(source.Images, o.Images) {
		names[record.ID] = record.Name
	}
	imageID := func(r ImageRecord) events.ImageID { return r.ID }
	for _, d := range unequal(o.Images, source.Images, imageID, sameImage) {
		out = append(out, Difference{Image: d.record.Name, What: d.what})
	}
	snapshotID := func(r SnapshotRecord) events.SnapshotID { return r.ID }
	sameSnapshot := func(a, b SnapshotRecord) bool { return a == b }
	for _, d := range unequal(o.Snapshots, source.Snapshots, snapshotID, sameSnapshot) {
		out = append(out, Difference{Image: names[d.record.Image], Snapshot: d.record.Name, What: d.what})
	}
	return out
}

// sameImage compares two records, and treats nil and empty alike, because a source may send either.
func sameImage(a, b ImageRecord) bool {
	if !slices.Equal(a.Links, b.Links) || !slices.Equal(a.Features, b.Features) || !maps.Equal(a.Metadata, b.Metadata) {
		return false
	}
	a.Links = b.Links
	a.Features = b.Features
	a.Metadata = b.Metadata
	return reflect.DeepEqual(a, b)
}

type unequalPair[T any] struct {
	record T
	what   string
}

// unequal returns the differences between a copy's records and its source's, which it matches by id.
func unequal[T any, ID comparable](local, source []T, id func(T) ID, same func(a, b T) bool) []unequalPair[T] {
	known := make(map[ID]T, len(local))
	for _, one := range local {
		known[id(one)] = one
	}
	var out []unequalPair[T]
	for _, sourceRecord := range source {
		localRecord, ok := known[id(sourceRecord)]
		delete(known, id(sourceRecord))
		switch {
		case !ok:
			out = append(out, unequalPair[T]{sourceRecord, "it is at the source only"})
		case !same(localRecord, sourceRecord):
			what := fmt.Sprintf("its record is %+v, at the source %+v", localRecord, sourceRecord)
			out = append(out, unequalPair[T]{sourceRecord, what})
		}
	}
	for _, localRecord := range local {
		if _, left := known[id(localRecord)]; left {
			out = append(out, unequalPair[T]{localRecord, "the source does not have it"})
		}
	}
	return out
}
