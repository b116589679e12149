package repair

// IOErrors returns on how many occasions the disk has failed to read further blocks.
func (t *Tally) IOErrors() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.ioErrors)
}
