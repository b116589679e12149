package journal

import (
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// translator makes intents for a replica of the facts that are imported.
type translator struct{ replica *store.Store }

// translate gives a fact of another journal the numbers that its images and snapshots
// have here.
func (t translator) translate(e api.ImportEntry, fact events.Event) (events.Event, error) {
	switch f := fact.(type) {
	case events.ImageCreated:
		f.Image = t.replica.NextImageID()
		return f, errors.Join(checkImage(f.Name, f.Size, f.ObjectSize), roomForImage(t.replica))
	case events.SnapshotsCreated:
		return t.translateSnapshots(e, f)
	}
	image, err := imageOf(t.replica, e.Image)
	if err != nil {
		return nil, t.orThereAlready(err, fact)
	}
	if resized, ok := fact.(events.ImageResized); ok {
		if err := checkSize(resized.Size); err != nil {
			return nil, err
		}
	}
	if intent := aboutImage(image, e.Image, fact); intent != nil {
		return intent, nil
	}
	snapshot, err := snapshotOf(image, e.Snapshot)
	if err != nil {
		if renamed, ok := fact.(events.SnapshotRenamed); ok {
			if _, there := image.Snapshot(renamed.Name); there {
				return nil, fault.New(fault.Exists, "snapshot %q was renamed to %q already", e.Snapshot, renamed.Name)
			}
		}
		return nil, err
	}
	return t.aboutSnapshot(image, snapshot, fact)
}

// orThereAlready tells an image that is not there because it was renamed already.
func (t translator) orThereAlready(err error, fact events.Event) error {
	if renamed, ok := fact.(events.ImageRenamed); ok {
		if _, there := t.replica.Lookup(renamed.To); there {
			return fault.New(fault.Exists, "it was renamed to %q already: %w", renamed.To, err)
		}
	}
	return err
}

// translateSnapshots gives a snapshot of several images the numbers of those here.
func (t translator) translateSnapshots(e api.ImportEntry, f events.SnapshotsCreated) (events.Event, error) {
	if len(e.Images) != len(f.Images) || len(e.Images) == 0 {
		return nil, fault.New(fault.Corrupt, "a snapshot of %d images names %d", len(f.Images), len(e.Images))
	}
	f.First, f.Images = t.replica.NextSnapshotID(), nil
	for _, name := range e.Images {
		image, err := imageOf(t.replica, name)
		if err != nil {
			return nil, err
		}
		f.Images = append(f.Images, image.ID())
	}
	return f, checkName(f.Name)
}

// aboutImage returns a fact about an image that is known under a name; nil for a fact
// about a snapshot.
func aboutImage(image *store.Image, name string, fact events.Event) events.Event {
	switch f := fact.(type) {
	case events.ImageResized:
		f.Image = image.ID()
		return f
	case events.ImageRemoved:
		f.Image = image.ID()
		return f
	case events.ImageRenamed:
		f.Image, f.From = image.ID(), name
		return f
	case events.ImageLinked:
		f.Image = image.ID()
		return f
	case events.ImageUnlinked:
		f.Image = image.ID()
		return f
	case events.ImageFlattened:
		f.Image = image.ID()
		return f
	case events.FeatureChanged:
		f.Image = image.ID()
		return f
	case events.MetadataSet:
		f.Image = image.ID()
		return f
	case events.MetadataRemoved:
		f.Image = image.ID()
		return f
	case events.SnapshotLimitChanged:
		f.Image = image.ID()
		return f
	}
	return nil
}

// aboutSnapshot returns a fact about a snapshot.
func (t translator) aboutSnapshot(image *store.Image, snapshot *store.Snapshot, fact events.Event) (events.Event, error) {
	switch f := fact.(type) {
	case events.ImageCloned:
		f.Image, f.Parent, f.Snapshot = t.replica.NextImageID(), image.ID(), snapshot.ID()
		return f, errors.Join(checkName(f.Name), roomForImage(t.replica))
	case events.SnapshotRemoved:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotRenamed:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotProtected:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotUnprotected:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotRolledBack:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	}
	return nil, fault.New(fault.Usage, "an import holds changes and facts, not %T", fact)
}
