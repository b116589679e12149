package store

import "tidemark/events"

// action is what applying an entry does to one of its objects.
type verdict uint8

const (
	apply verdict = iota + 1
	skip          // the object already includes the entry
	lack          // the object's content was never installed: see missing
)

// decision pairs an action with an index into plan.objects.
type decision struct {
	verdict verdict
	object  int
}

// checkChange decides the action for each object of a change, before any object is modified.
func (a *applier) checkChange(c *change, at stamp, before []events.Position) (*Image, error) {
	img := a.catalogue.images[c.image]
	if img == nil {
		return nil, corrupt("entry %v: there is no image %d", at.position, c.image)
	}
	if size := img.Size(); !c.sound() || c.offset > size || c.length > size-c.offset {
		return nil, corrupt("entry %v: %d bytes at %d do not lie in image %d of %d bytes, or are no whole copies",
			at.position, c.length, c.offset, c.image, size)
	}
	first, count := Objects(c.offset, c.length, img.objectSize)
	if uint64(len(before)) != count {
		return nil, corrupt("entry %v carries %d versions for %d objects", at.position, len(before), count)
	}
	a.verdicts = a.verdicts[:0]
	for i, want := range before {
		object := a.plan.object(img, first+uint64(i))
		v, err := a.decide(&a.plan.objects[object], at, want)
		if err != nil {
			return nil, err
		}
		a.verdicts = append(a.verdicts, decision{v, object})
	}
	return img, nil
}

// decide compares an object's planned version with the version that an entry expects and the one that it assigns.
func (a *applier) decide(o *plannedObject, at stamp, want events.Position) (verdict, error) {
	have := o.version
	if have == at.version {
		return skip, nil
	}
	if a.progress.catchingUp() {
		// The first sync copied objects at various later positions of this history, and versions only grow along a history.
		// So an object at or above the entry's version includes the entry. An object below the expected version was never
		// copied, and shows the layer below.
		switch {
		case have > at.version:
			return skip, nil
		case have < want, o.absent:
			return lack, nil
		}
	}
	if have != want {
		return 0, &MismatchError{Position: at.position, Image: o.image.id, Object: o.index, Want: want, Have: have}
	}
	return apply, nil
}

// planChange checks a change against the planned state and adds it to the plan.
func (a *applier) planChange(c *change, at stamp, before []events.Position) error {
	if a.catalogue.images[c.image].passes(c, at) {
		return nil
	}
	img, err := a.checkChange(c, at, before)
	if err != nil {
		return err
	}
	first, _ := Objects(c.offset, c.length, img.objectSize)
	for i, d := range a.verdicts {
		a.plan.add(d.object, plannedSpan{change: *c, span: c.span(first+uint64(i), img.objectSize), verdict: d.verdict, stamp: at})
	}
	if a.witnesses.waiting.Load() > 0 { // a waiter may need exactly the version that this entry assigns
		return a.carryOut()
	}
	return nil
}

// patternBufferBytes is the minimum size of the buffer into which a pattern is expanded for writing.
const patternRoom = 64 << 10

// holes merges adjacent freed ranges of a file into one punch. Readers never read freed blocks, so the punch can be
// deferred, but it must precede the next write to them.
type holes struct{ from, to uint64 }

// add adds the whole blocks of a range.
func (h *holes) add(l *layer, from, to uint64) error {
	from, to = (from+BlockSize-1)/BlockSize*BlockSize, to/BlockSize*BlockSize
	if from >= to {
		return nil
	}
	if from == h.to {
		h.to = to
		return nil
	}
	err := h.punch(l)
	h.from, h.to = from, to
	return err
}

func (h *holes) punch(l *layer) error {
	err := l.punch(h.from, h.to)
	*h = holes{}
	return err
}
