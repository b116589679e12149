package store

import (
	"fmt"
	"maps"
	"slices"

	"tidemark/events"
)

func (cat *catalogue) createImage(e events.ImageCreated, at stamp) error {
	img := cat.newImage(e.Image, e.ObjectSize, e.Size, at.version)
	l, err := cat.layers.create(img.id, img.objectSize, e.Size, nil)
	if err != nil {
		return err
	}
	cat.addImage(img, l, attributes{names: []string{e.Name}, limit: events.SnapshotsMax})
	return nil
}

// cloneImage creates an image on top of a snapshot's layer. Its unchanged objects have the version of the clone, not
// those of the parent.
func (cat *catalogue) cloneImage(e events.ImageCloned, at stamp) error {
	s := cat.snapshots[e.Snapshot]
	img := cat.newImage(e.Image, s.image.objectSize, s.size, at.version)
	l, err := cat.layers.create(img.id, img.objectSize, s.size, s.layer)
	if err != nil {
		return err
	}
	l.floor, l.floorEnd = at.version, l.overlap
	cat.addImage(img, l, attributes{names: []string{e.Name}, limit: events.SnapshotsMax, parent: s})
	if s.lacks() {
		img.setAside(Aside{From: at.position, Since: at.time, Absent: true, Cause: "what it is a clone of is not here: " + s.image.aside.Cause})
	}
	return nil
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
	img.active, img.attributes = active, a
	img.stale, cat.core.altered = true, true
	cat.nextImage = max(cat.nextImage, img.id+1)
	cat.core.mu.Lock()
	defer cat.core.mu.Unlock()
	cat.images[img.id] = img
	for _, name := range a.names {
		cat.names[name] = img
	}
}

// changeImage applies a fact about an image.
func (cat *catalogue) changeImage(img *Image, fact events.Event, at stamp) error {
	switch e := fact.(type) {
	case events.ImageResized:
		if img.aside != nil {
			return nil // a quarantined image keeps its size
		}
		return cat.resizeImage(img, e.Size, at)
	case events.ImageRemoved:
		cat.removeImage(img, at, cat.trash.mayKeep(img) && !cat.trash.closed)
	case events.ImageRenamed:
		img.rename(e.From, e.To)
	case events.ImageLinked:
		img.rename("", e.Name)
	case events.ImageUnlinked:
		img.rename(e.Name, "")
	default:
		img.change(func(a *attributes) { a.apply(fact) })
	}
	return nil
}

// apply applies a fact that changes only attributes.
func (a *attributes) apply(fact events.Event) {
	switch e := fact.(type) {
	case events.ImageFlattened:
		a.parent, a.grafted = nil, false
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

func (cat *catalogue) resizeImage(img *Image, size uint64, at stamp) error {
	img.lockAll()
	defer img.unlockAll()
	l := img.active
	from := l.size
	if size < from {
		if err := cat.shrink(img, from, size, at); err != nil {
			return fmt.Errorf("shrink image %d: %w", img.id, err)
		}
	}
	cat.core.chain.Lock()
	defer cat.core.chain.Unlock()
	l.objects = l.objects.resized(objectCount(size, img.objectSize))
	l.size, l.overlap, l.floorEnd, l.stale = size, min(l.overlap, blockEnd(size)), min(l.floorEnd, blockEnd(size)), true
	img.size.Store(size)
	return nil
}

// shrink drops the data beyond the new end. The file keeps its size, so that blocks which the last checkpoint lists as
// allocated can be read after a crash. All stripes are held.
func (cat *catalogue) shrink(img *Image, from, to uint64, at stamp) error {
	l := img.active
	count := objectCount(to, img.objectSize)
	cat.layers.lost -= l.drop(count)
	punchFrom := count * img.objectSize
	if index, ok := Boundary(from, to, img.objectSize); ok {
		o := l.objects.make(index)
		// An object that a first sync copied after this entry already includes it, and possibly later ones.
		if !cat.progress.catchingUp() || o.version < at.position {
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

// removeImage removes an image. If kept is set, it goes to the trash and its layers stay.
func (cat *catalogue) removeImage(img *Image, at stamp, kept bool) {
	img.lockAll()
	defer img.unlockAll()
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
	if kept {
		cat.trash.take(img, at)
		return
	}
	cat.sweep(img.active)
}
