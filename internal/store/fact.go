package store

import (
	"fmt"

	"tidemark/events"
)

// stamp locates an entry: its position, the version that it assigns, and when its message was published.
type stamp struct {
	position events.Position
	version  events.Position
	time     events.Instant
	bytes    uint64 // of the history, up to the end of its message
}

// applyFact validates and applies a fact. It is idempotent: an entry that was applied before changes nothing.
func (cat *catalogue) applyFact(fact events.Event, at stamp, before []events.Position) error {
	if cat.isTrue(fact, at.version) {
		return nil
	}
	have := cat.versions(fact)
	if len(before) != len(have) {
		return corrupt("entry %v carries %d versions where %d were expected", at.position, len(before), len(have))
	}
	image, about := imageOfFact(fact)
	for i, want := range before {
		// An image that the fact creates must not exist, whatever version the entry expects.
		if have[i] != want || !about && have[i] != 0 && !isSnapshots(fact) {
			return &MismatchError{Position: at.position, Image: imageAt(fact, i, image), Record: true, Want: want, Have: have[i]}
		}
	}
	if err := cat.check(fact); err != nil {
		return corrupt("entry %v cannot be applied: %w", at.position, err)
	}
	if err := cat.makeTrue(fact, at); err != nil {
		return fmt.Errorf("apply entry %v: %w", at.position, err)
	}
	return nil
}

func isSnapshots(fact events.Event) bool {
	_, ok := fact.(events.SnapshotsCreated)
	return ok
}

// imageAt returns the image to which the i-th version of a fact's entry refers.
func imageAt(fact events.Event, i int, image events.ImageID) events.ImageID {
	switch e := fact.(type) {
	case events.ImageCreated:
		return e.Image
	case events.ImageCloned:
		return e.Image
	case events.SnapshotsCreated:
		return e.Images[i]
	}
	return image
}

// alreadyApplied reports whether an entry of this version has applied the fact.
func (cat *catalogue) isTrue(fact events.Event, version events.Position) bool {
	is := func(id events.ImageID) bool { return cat.images[id].versionOrZero() == version }
	switch e := fact.(type) {
	case events.ImageCreated:
		return is(e.Image)
	case events.ImageCloned:
		return is(e.Image)
	case events.SnapshotsCreated:
		return len(e.Images) > 0 && is(e.Images[0])
	}
	id, _ := imageOfFact(fact)
	return is(id)
}

// execute applies a validated fact.
func (cat *catalogue) makeTrue(fact events.Event, at stamp) error {
	switch e := fact.(type) {
	case events.ImageCreated:
		return cat.createImage(e, at)
	case events.ImageCloned:
		return cat.cloneImage(e, at)
	case events.SnapshotsCreated:
		return cat.createSnapshots(e, at)
	}
	id, _ := imageOfFact(fact)
	img := cat.images[id]
	var err error
	if _, snapshot, ok := snapshotOfFact(fact); ok {
		err = cat.changeSnapshot(cat.snapshots[snapshot], fact, at)
	} else {
		err = cat.changeImage(img, fact, at)
	}
	img.version.Store(uint64(at.version))
	img.stale, cat.core.altered = true, true
	return err
}
