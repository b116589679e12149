package applier

import "tidemark/events"

// restores holds the positions of the newest logged start and finish of an image restore.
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

// SafeReachable returns how far a follower's log is safe, and whether the store is certain to get there. That is
// uncertain while a restore is still to be applied, because the store may lack its restore point by then.
func (m Monitor) Sure() (safe events.Mark, sure bool) {
	t := m.Applier
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.marks.Safe, t.marks.Applied.Position >= t.restores.finished
}
