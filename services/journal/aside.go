package journal

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/fault"
	"tidemark/internal/replica"
)

// allowed is what only the owner can object to an operation.
func (l *life) allowed(intent events.Event) error {
	return cmp.Or(l.whole(intent), l.local.allowed(intent), l.unused(intent))
}

// whole refuses an operation that needs content which this copy does not have: other copies may,
// and would become something else by it.
func (l *life) whole(intent events.Event) error {
	var images []events.ImageID
	switch e := intent.(type) {
	case events.ImageResized:
		images = []events.ImageID{e.Image}
	case events.ImageFlattened:
		images = []events.ImageID{e.Image}
	case events.SnapshotRolledBack:
		images = []events.ImageID{e.Image}
	case events.SnapshotsCreated:
		images = e.Images
	case events.ImageCloned:
		return l.clonable(e)
	}
	for _, id := range images {
		if image, ok := l.Replica.Image(id); ok && image.Aside() != nil {
			return fault.New(fault.ReadOnly, "image %q: %w: %s", image.Name(), replica.ErrAside, image.Aside().Cause)
		}
	}
	return nil
}

// clonable refuses a clone of a snapshot that has no content here.
func (l *life) clonable(e events.ImageCloned) error {
	parent, ok := l.Replica.Image(e.Parent)
	if !ok {
		return nil // the replica says so
	}
	for _, info := range parent.Snapshots() {
		if snapshot, ok := parent.Snapshot(info.Name); ok && info.ID == e.Snapshot {
			return snapshot.Shown()
		}
	}
	return nil
}
