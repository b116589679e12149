package store

import (
	"slices"

	"tidemark/events"
)

// createSnapshots closes the active layer of each image and gives it a new one on top:
// whatever the image's size, that is all there is to do.
func (cat *catalogue) createSnapshots(e events.SnapshotsCreated, at stamp) error {
	for i, id := range e.Images {
		img := cat.images[id]
		closed, err := cat.closeLayer(img)
		if err != nil {
			return err
		}
		s := &Snapshot{
			catalogue: cat, objectSize: img.objectSize, image: img, id: e.First + events.SnapshotID(i), name: e.Name, size: closed.size, position: at.version,
			created: at.time, group: e.Group, layer: closed, removed: make(chan struct{}), stale: true,
		}
		cat.snapshots[s.id] = s
		cat.nextSnapshot = max(cat.nextSnapshot, s.id+1)
		img.version.Store(uint64(at.version))
		img.change(func(a *attributes) { a.snapshots = append(slices.Clone(a.snapshots), s) })
	}
	return nil
}

// closeLayer gives an image an empty layer on top of its active one, and returns that.
func (cat *catalogue) closeLayer(img *Image) (closed *layer, err error) {
	closed = img.active
	active, err := cat.layers.create(img.id, img.objectSize, closed.size, closed)
	if err == nil {
		img.activate(active)
	}
	return closed, err
}

// activate gives an image another active layer, which is at least as large as what is
// staged over it is checked against.
func (img *Image) activate(l *layer) {
	img.lockAll()
	defer img.unlockAll()
	img.core.chain.Lock()
	defer img.core.chain.Unlock()
	img.active = l
	img.size.Store(l.size)
	img.stale = true
}

// changeSnapshot carries out a fact about a snapshot.
func (cat *catalogue) changeSnapshot(s *Snapshot, fact events.Event, at stamp) error {
	switch e := fact.(type) {
	case events.SnapshotRemoved:
		cat.removeSnapshot(s)
	case events.SnapshotRenamed:
		s.change(func() { s.name = e.Name })
	case events.SnapshotProtected:
		s.change(func() { s.protected = true })
	case events.SnapshotUnprotected:
		s.change(func() { s.protected = false })
	case events.SnapshotRolledBack:
		return cat.standOn(s.image, s.layer, s.size, blockEnd(s.size), at)
	}
	return nil
}

// removeSnapshot forgets a snapshot. Its layer stays as long as something stands on it;
// the space that nothing sees any more comes back with Compact.
func (cat *catalogue) removeSnapshot(s *Snapshot) {
	if s.recorded {
		cat.goneSnapshots = append(cat.goneSnapshots, s.id)
	}
	delete(cat.snapshots, s.id)
	s.image.change(func(a *attributes) {
		a.snapshots = slices.DeleteFunc(slices.Clone(a.snapshots), func(o *Snapshot) bool { return o == s })
	})
	cat.core.chain.Lock()
	defer cat.core.chain.Unlock()
	close(s.removed)
	cat.sweep(s.layer)
}

// standOn puts an empty layer in place of an image's active one, on another of which overlap bytes
// show. Every object has the entry's version from now on: versions never go back.
func (cat *catalogue) standOn(img *Image, below *layer, size, overlap uint64, at stamp) error {
	if img.aside != nil {
		cat.layers.next++ // as on every replica; what the image shows stays
		return nil
	}
	old := img.active
	l, err := cat.layers.create(img.id, img.objectSize, size, below)
	if err != nil {
		return err
	}
	l.overlap, l.floor, l.floorEnd = overlap, at.version, blockEnd(size)
	img.activate(l)
	cat.core.chain.Lock()
	defer cat.core.chain.Unlock()
	cat.sweep(old)
	return nil
}
