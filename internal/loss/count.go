package loss

import "tidemark/events"

// Count returns how many images have a loss that is yet to be reported.
func (t *Tracker) Count() (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, g := range t.groups {
		if g.loss.Load() != nil {
			n++
		}
	}
	return n
}

// Watch returns the position of each loss in a history, and a channel that is closed when any loss begins or ends.
func (t *Tracker) Watch(history string) (map[events.ImageID]events.Position, <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	losses := map[events.ImageID]events.Position{}
	for image, g := range t.groups {
		if r := g.loss.Load(); r != nil && image.History == history {
			losses[image.ID] = r.At
		}
	}
	return losses, t.changed.Watch()
}

// Has reports whether an image has a loss. It ends none.
func (t *Tracker) Has(image Image) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	g := t.groups[image]
	return g != nil && g.loss.Load() != nil
}
