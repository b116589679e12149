package store

import (
	"slices"

	"tidemark/events"
)

// createSnapshots closes the active layer of each image and puts a new one on top, in constant time.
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

// closeLayer puts an empty layer on top of an image's active layer, and returns the closed one.
func (cat *catalogue) closeLayer(img *Image) (closed *layer, err error) {
	closed = img.active
	active, err := cat.layers.create(img.id, img.objectSize, closed.size, closed)
	if err == nil {
		img.activate(active)
	}
	return closed, err
}

// activate makes l the image's active layer. The image's size, against which reads of staged data are checked, changes
// under the same locks.
func (img *Image) activate(l *layer) {
	img.lockAll()
	defer img.unlockAll()
	img.core.chain.Lock()
	defer img.core.chain.Unlock()
	img.active = l
	img.size.Store(l.size)
	img.stale = true
}

// changeSnapshot applies a fact about a snapshot.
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

// removeSnapshot removes a snapshot. Its layer stays while it is referenced, and Compact frees the data that are no
// longer visible.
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

// rebase replaces an image's active layer with an empty one on top of below, of which overlap bytes show. Every object
// gets the entry's version, because versions must never decrease.
func (cat *catalogue) standOn(img *Image, below *layer, size, overlap uint64, at stamp) error {
	if img.aside != nil {
		cat.layers.next++ // number layers like every other copy, but leave the content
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
