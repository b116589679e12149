package loss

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
