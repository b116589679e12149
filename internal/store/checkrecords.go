package store

import (
	"encoding/binary"
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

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
		if err := CheckImage(l.Size, l.ObjectSize); err != nil {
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
		case l.Parent == 0 && l.Overlap == 0:
		case l.Parent == 0, parent == nil, parent.ID >= l.ID, parent.ObjectSize != l.ObjectSize:
			return nil, corrupt("layer %d cannot stand on layer %d", l.ID, l.Parent)
		}
	}
	return layers, nil
}

func (rs *records) checkImages(layers map[LayerID]*LayerRecord) (map[events.ImageID]*ImageRecord, error) {
	images, names := make(map[events.ImageID]*ImageRecord, len(rs.images)), make(map[string]bool)
	active := make(map[LayerID]bool, len(rs.images))
	for _, l := range rs.layers {
		active[l.Parent] = true // a parent cannot be an image's active layer
	}
	for i := range rs.images {
		img := &rs.images[i]
		l := layers[img.Layer]
		if img.ID == 0 || img.ID >= rs.next.image || images[img.ID] != nil || l == nil || active[img.Layer] {
			return nil, corrupt("image %d contradicts others", img.ID)
		}
		if l.Size != img.Size || l.ObjectSize != img.ObjectSize || l.Owner != img.ID { // the owning image's stripes protect an active layer
			return nil, corrupt("image %d of %d bytes has a layer of %d, made for image %d", img.ID, img.Size, l.Size, l.Owner)
		}
		if err := img.check(names); err != nil {
			return nil, err
		}
		images[img.ID], active[img.Layer] = img, true
	}
	return images, nil
}

// check rejects attributes that no entry can have produced. names are the names taken so far.
func (img *ImageRecord) check(names map[string]bool) error {
	if len(img.Links) >= NamesMax || len(img.Metadata) > MetadataMax || img.SnapshotLimit > events.SnapshotsMax {
		return corrupt("image %d has too much of something", img.ID)
	}
	for _, name := range append([]string{img.Name}, img.Links...) {
		if err := events.CheckName(name); err != nil {
			return corrupt("image %d: %w", img.ID, err)
		}
		if names[name] {
			return corrupt("image %d has a name of another", img.ID)
		}
		names[name] = true
	}
	for i, feature := range img.Features {
		if !slices.Contains(events.Features(), feature) || i > 0 && feature <= img.Features[i-1] {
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

func (rs *records) checkSnapshots(images map[events.ImageID]*ImageRecord, layers map[LayerID]*LayerRecord) error {
	type named struct {
		image events.ImageID
		name  string
	}
	ids, names := make(map[events.SnapshotID]bool, len(rs.snapshots)), make(map[named]bool, len(rs.snapshots))
	active := make(map[LayerID]bool, len(images))
	for _, img := range images {
		active[img.Layer] = true
	}
	for _, s := range rs.snapshots {
		img, l, name := images[s.Image], layers[s.Layer], named{s.Image, s.Name}
		if s.ID == 0 || s.ID >= rs.next.snapshot || ids[s.ID] || names[name] || img == nil || l == nil || active[s.Layer] {
			return corrupt("snapshot %d contradicts others", s.ID)
		}
		if l.Size != s.Size || l.ObjectSize != img.ObjectSize {
			return corrupt("snapshot %d of %d bytes has a layer of %d", s.ID, s.Size, l.Size)
		}
		if err := events.CheckName(s.Name); err != nil {
			return corrupt("snapshot %d: %w", s.ID, err)
		}
		ids[s.ID], names[name] = true, true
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
			return corrupt("image %d is a clone of snapshot %d, which cannot be", img.ID, img.Parent)
		}
	}
	return nil
}

// readRecords reads images, snapshots and layers. It also returns the layers with their local file details.
func readRecords(tx *bbolt.Tx, s state) (rs records, layers []layerRecord, err error) {
	rs.next.image, rs.next.snapshot, rs.next.layer = s.nextImage, s.nextSnapshot, s.nextLayer
	err = each(tx, bucketImages, 4, s.images, func(key []byte, d *decoder) error {
		record := d.graftedImage()
		rs.images = append(rs.images, record)
		return misplaced(d, key, uint32(record.ID))
	})
	if err != nil {
		return rs, nil, err
	}
	err = each(tx, bucketSnapshots, 4, s.snapshots, func(key []byte, d *decoder) error {
		record := d.snapshot()
		rs.snapshots = append(rs.snapshots, record)
		return misplaced(d, key, uint32(record.ID))
	})
	if err != nil {
		return rs, nil, err
	}
	taken := make(map[uint32]bool)
	err = each(tx, bucketLayers, 4, s.layers, func(key []byte, d *decoder) error {
		record := d.layer()
		if !d.failed && (record.number >= s.nextFile || taken[record.number]) {
			return corrupt("layer %d in the metadata has the file %d", record.ID, record.number)
		}
		taken[record.number] = true
		rs.layers, layers = append(rs.layers, record.LayerRecord), append(layers, record)
		return misplaced(d, key, uint32(record.ID))
	})
	return rs, layers, err
}

// checkKey returns an error for a record that is stored under the wrong key. It leaves undecodable records to the
// function each.
func misplaced(d *decoder, key []byte, id uint32) error {
	if !d.failed && id != binary.BigEndian.Uint32(key) {
		return corrupt("record %d in the metadata lies under %x", id, key)
	}
	return nil
}
