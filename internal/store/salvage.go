package store

import (
	"cmp"
	"fmt"
	"slices"

	"tidemark/events"
)

// salvage handles an image whose file has rejected a planned change. It repeats the changes entry by entry, so that the
// image includes all entries before the first that fails. It quarantines the image from there on, and the other images
// continue. An error that it returns concerns the whole store.
func (a *applier) salvage(img *Image, objects []plannedObject, locked bool, cause error) error {
	if !lasting(cause) {
		return cause
	}
	p, w := &a.plan, a.writers[0]
	w.layer = img.active
	if a.progress.catchingUp() {
		if a.failed.forgives(img.active.number, p.firstOf(img).position, p.last, cause) {
			return cause
		}
		// Its objects were copied at different positions, so together they show no consistent state.
		a.catalogue.setAsideAbove(img.active, Aside{From: p.firstOf(img).position, Since: p.firstOf(img).time, Cause: plain(cause)})
	} else if refused, err := w.inOrder(p, img, objects, locked); err != nil {
		if !lasting(err) || a.failed.forgives(img.active.number, refused.position, p.last, err) {
			return err
		}
		img.setAside(Aside{From: refused.position, Since: refused.time, Cause: plain(err)})
	}
	for i := range objects {
		w.unstage(img, objects[i].index, p.last, locked)
	}
	return nil
}

// firstOf returns the stamp of the first planned change of an image.
func (p *plan) firstOf(img *Image) stamp {
	return p.spans[slices.IndexFunc(p.spans, func(s plannedSpan) bool { return s.change.image == img.id })].stamp
}

// applyInLogOrder applies an image's planned changes in log order until one fails, and returns its stamp and error.
// Within an entry the last object goes first, so that an entry beyond the largest file size fails before any of it is
// written.
func (w *spanWriter) inOrder(p *plan, img *Image, objects []plannedObject, locked bool) (refused stamp, err error) {
	for first, end := 0, 0; first < len(p.spans); first = end {
		for end = first + 1; end < len(p.spans) && p.spans[end].stamp.position == p.spans[first].stamp.position; {
			end++
		}
		for i := end - 1; i >= first && p.spans[i].change.image == img.id; i-- {
			s := &p.spans[i]
			at, _ := slices.BinarySearchFunc(objects, s.span.index, func(o plannedObject, index uint64) int { return cmp.Compare(o.index, index) })
			if err := w.one(&objects[at], s, locked); err != nil {
				return s.stamp, fmt.Errorf("a change at byte %d: %w", s.span.base+s.span.from, err)
			}
		}
	}
	return stamp{}, nil
}

// applySpan applies a single change to an object.
func (w *spanWriter) one(planned *plannedObject, s *plannedSpan, locked bool) error {
	if s.verdict != apply {
		return nil // it is there already
	}
	if !locked {
		stripe := planned.image.stripe(planned.index)
		stripe.mu.Lock()
		defer stripe.mu.Unlock()
	}
	defer func() { w.holes = holes{} }()
	o := w.layer.objects.make(planned.index)
	if s.change.kind == writing {
		w.writes = w.writes.insert(s.change.segment(s.span, s.stamp.position))
		if err := w.flush(o, planned.index); err != nil {
			return err
		}
	} else if err := w.apart(o, planned.image, s); err != nil {
		return err
	}
	o.version = s.stamp.version
	w.layer.touch(o, planned.index)
	return nil
}

// unstage removes an object's staged data up to a position, once they are applied or never will be.
func (w *spanWriter) unstage(img *Image, index uint64, to events.Position, locked bool) {
	s := img.stripe(index)
	if !locked {
		s.mu.Lock()
		defer s.mu.Unlock()
	}
	s.unstageTo(index, to)
	w.witnesses.changed(img, index)
}

// skipIfQuarantined reports whether a change is skipped because the image is quarantined, and unstages it if so.
func (img *Image) passes(c *change, at stamp) bool {
	if img == nil || img.aside == nil {
		return false
	}
	if c.sound() {
		img.unstage(c, at.position)
	}
	return true
}
