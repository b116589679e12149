package journal

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/store"
)

// nextAlignment decides what is to become true next in a local journal that has some images, so that it has one
// like each of the wanted images of the directory, and no other; nil: that is so. next is the number of a new one.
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
		case content.Aside != nil: // it stays what it was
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

// align gives the local journal the images that are wanted.
func (j *localJournal) align(wanted []store.ImageInfo) error {
	for {
		fact := nextAlignment(wanted, j.Replica.Images(), j.Replica.NextImageID())
		if fact == nil {
			return nil
		}
		op := operation{isolation: excluding, destroys: true, intend: func() (events.Event, error) { return fact, nil }}
		if _, err := j.operations.execute(op); err != nil {
			return err
		}
	}
}
