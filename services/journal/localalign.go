package journal

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// nextAlignment returns the next operation that brings the images of a local journal, have, in line with the wanted
// images of the directory. It returns nil if they match. next is the ID for a new image.
func nextAlignment(wanted, have []store.ImageInfo, next events.ImageID) events.Event {
	spare := make(map[string]store.ImageInfo, len(have))
	for _, content := range have {
		spare[content.Name] = content
	}
	readOnly := func(i store.ImageInfo) bool { return slices.Contains(i.Features, events.FeatureReadOnly) }
	for _, image := range wanted {
		name := contentName(image.ID)
		content, there := spare[name]
		delete(spare, name)
		switch {
		case !there:
			return events.ImageCreated{Image: next, Name: name, Size: image.Size, ObjectSize: image.ObjectSize}
		case content.Aside != nil: // a quarantined image is not changed
		case content.Size != image.Size && !readOnly(content):
			return events.ImageResized{Image: content.ID, Size: image.Size}
		case content.Size != image.Size, readOnly(content) != readOnly(image):
			return events.FeatureChanged{Image: content.ID, Feature: events.FeatureReadOnly, Enabled: !readOnly(content)}
		}
	}
	for _, content := range have {
		if _, unwanted := spare[content.Name]; unwanted {
			return events.ImageRemoved{Image: content.ID}
		}
	}
	return nil
}

// align creates, changes and removes images until the local journal has exactly the wanted ones.
func (j *localJournal) align(wanted []store.ImageInfo) error {
	for {
		fact := nextAlignment(wanted, j.Replica.Images(), j.Replica.NextImageID())
		if fact == nil {
			return nil
		}
		op := ops.Operation{Isolation: ops.Exclusive, Destroys: true, Intend: func() (events.Event, error) { return fact, nil }}
		if _, err := j.operations.Execute(op); err != nil {
			return err
		}
	}
}
