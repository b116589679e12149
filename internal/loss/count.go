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

// Watch returns the images of one directory that have lost writes, each with the journal's position at the time of the
// loss. history identifies the directory, as in [Image]. The channel is closed when a loss of any image begins or ends.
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

// Has reports whether an image has a loss that is yet to be reported. Unlike [Tracker.Check], it never ends a loss.
func (t *Tracker) Has(image Image) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	g := t.groups[image]
	return g != nil && g.loss.Load() != nil
}
