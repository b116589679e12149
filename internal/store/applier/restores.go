package applier

import "tidemark/events"

// restores is where the newest restore of an image that was logged has started, and where the newest has finished.
type restores struct{ started, finished events.Position }

func (r *restores) note(m events.JournalMessage) {
	b, ok := m.(*events.Batch)
	if !ok {
		return
	}
	for i := range b.Entries {
		switch e := b.Entries[i].Event.(type) {
		case events.OperationStarted:
			if _, restores := e.Intent.(events.ImageRestored); restores {
				r.started = b.Position(i)
			}
		case events.OperationFinished:
			if e.Started == r.started {
				r.finished = b.Position(i)
			}
		}
	}
}

// Sure returns how far the log of a follower is safe, and whether the replica can be brought there. That is not
// known while a restore is still to be applied: the replica may lack its restore point by then.
func (m Monitor) Sure() (safe events.Mark, sure bool) {
	t := m.Applier
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.marks.Safe, t.marks.Applied.Position >= t.restores.finished
}
