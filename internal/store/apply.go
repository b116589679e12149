package store

import "tidemark/events"

// verdict is what is to be done with one object of an entry.
type verdict uint8

const (
	apply verdict = iota + 1
	skip          // the entry is in the object already
	lack          // the object's content was never installed: see missing
)

// decision is a verdict about an object of the plan.
type decision struct {
	verdict verdict
	object  int
}

// checkChange decides for each object of a change what to do, before any is touched.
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

// decide compares the version that an object will have with those of an entry.
func (a *applier) decide(o *plannedObject, at stamp, want events.Position) (verdict, error) {
	have := o.version
	if have == at.version {
		return skip, nil
	}
	if a.progress.catchingUp() {
		// Objects were copied at various later positions of this history, and a
		// version only ever grows along a history: one at or above the entry's has
		// the entry in it. One below what the entry wants was not brought: what shows
		// is what lay below it.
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

// planChange checks a change against what will be, and plans it.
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
	if a.witnesses.waiting.Load() > 0 { // for what this entry makes, perhaps
		return a.carryOut()
	}
	return nil
}

// patternRoom is how many bytes of copies of a pattern are written at once, at least.
const patternRoom = 64 << 10

// holes gathers adjoining freed ranges of a file, so that they are punched at once.
// Readers do not look at freed blocks, so this may come later, but not after they are
// written again.
type holes struct{ from, to uint64 }

// add takes the whole blocks of a range.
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
