package store

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// checkRestored checks that an image can be restored as an entry describes.
func (cat *catalogue) checkRestored(e events.ImageRestored) error {
	if err := CheckImage(e.Size, e.ObjectSize); err != nil {
		return err
	}
	img, parent := cat.images[e.Image], cat.snapshots[e.Parent]
	switch {
	case e.Image == 0 || e.Image >= cat.nextImage || img != nil && img.objectSize != e.ObjectSize:
		return fault.New(fault.NotFound, "there never was such an image %d: %w", e.Image, ErrNotFound)
	case len(e.Names) == 0 || len(e.Names) > NamesMax || e.Overlap%BlockSize != 0 || e.Overlap > blockEnd(e.Size) || e.Layer == 0 && e.Overlap != 0:
		return fault.New(fault.Usage, "image %d cannot have %d names and show %d bytes of layer %d", e.Image, len(e.Names), e.Overlap, e.Layer)
	case e.Parent != 0 && (parent == nil || !parent.protected || parent.image == img):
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
func (cat *catalogue) restoreImage(e events.ImageRestored, below *layer, at stamp) error {
	img := cat.images[e.Image]
	if img == nil {
		if err := cat.createImage(events.ImageCreated{Image: e.Image, Name: e.Names[0], Size: e.Size, ObjectSize: e.ObjectSize}, at); err != nil {
			return err
		}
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
		a.names, a.features, a.parent, a.grafted = slices.Clone(e.Names), nil, cat.snapshots[e.Parent], true
	})
	return cat.standOn(img, below, e.Size, e.Overlap, at)
}
