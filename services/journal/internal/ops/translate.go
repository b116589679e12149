package ops

import (
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// translator turns imported facts into intents for a store.
type translator struct{ store *store.Store }

// translate replaces the image and snapshot IDs in a fact of another journal by the ones of this store.
func (t translator) translate(e api.ImportEntry, fact events.Event) (events.Event, error) {
	switch f := fact.(type) {
	case events.ImageCreated:
		f.Image = t.store.NextImageID()
		return f, errors.Join(CheckImage(f.Name, f.Size, f.ObjectSize), CheckImageLimit(t.store))
	case events.SnapshotsCreated:
		return t.translateSnapshots(e, f)
	}
	image, err := FindImage(t.store, e.Image)
	if err != nil {
		return nil, t.orAlreadyRenamed(err, fact)
	}
	if resized, ok := fact.(events.ImageResized); ok {
		if err := CheckSize(resized.Size); err != nil {
			return nil, err
		}
	}
	if intent := translateImageFact(image, e.Image, fact); intent != nil {
		return intent, nil
	}
	snapshot, err := FindSnapshot(image, e.Snapshot)
	if err != nil {
		if renamed, ok := fact.(events.SnapshotRenamed); ok {
			if _, there := image.Snapshot(renamed.Name); there {
				return nil, fault.New(fault.Exists, "snapshot %q was renamed to %q already", e.Snapshot, renamed.Name)
			}
		}
		return nil, err
	}
	return t.translateSnapshotFact(image, snapshot, fact)
}

// orAlreadyRenamed turns the error for a missing image into [fault.Exists] if fact is a rename that was already done.
func (t translator) orAlreadyRenamed(err error, fact events.Event) error {
	if renamed, ok := fact.(events.ImageRenamed); ok {
		if _, there := t.store.Lookup(renamed.To); there {
			return fault.New(fault.Exists, "it was renamed to %q already: %w", renamed.To, err)
		}
	}
	return err
}

// translateSnapshots translates a snapshot of one or more images.
func (t translator) translateSnapshots(e api.ImportEntry, f events.SnapshotsCreated) (events.Event, error) {
	if len(e.Images) != len(f.Images) || len(e.Images) == 0 {
		return nil, fault.New(fault.Corrupt, "a snapshot of %d images names %d", len(f.Images), len(e.Images))
	}
	f.First, f.Images = t.store.NextSnapshotID(), nil
	for _, name := range e.Images {
		image, err := FindImage(t.store, name)
		if err != nil {
			return nil, err
		}
		f.Images = append(f.Images, image.ID())
	}
	return f, CheckName(f.Name)
}

// translateImageFact translates a fact about the image that was found under name. It returns nil for a fact about a
// snapshot.
func translateImageFact(image *store.Image, name string, fact events.Event) events.Event {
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

// translateSnapshotFact translates a fact about a snapshot.
func (t translator) translateSnapshotFact(image *store.Image, snapshot *store.Snapshot, fact events.Event) (events.Event, error) {
	switch f := fact.(type) {
	case events.ImageCloned:
		f.Image, f.Parent, f.Snapshot = t.store.NextImageID(), image.ID(), snapshot.ID()
		return f, errors.Join(CheckName(f.Name), CheckImageLimit(t.store))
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
