package replica

import "tidemark/events"

// NoteSafe is [Notes.NoteSafe].
func (r *Replica) NoteSafe(mark events.Mark, sequence uint64) error {
	return r.notes.NoteSafe(mark, sequence)
}

// NotedSafe is [Notes.NotedSafe].
func (r *Replica) NotedSafe() (events.Mark, uint64) { return r.notes.NotedSafe() }

// NoteDue is [Notes.NoteDue].
func (r *Replica) NoteDue(sequence uint64) error { return r.notes.NoteDue(sequence) }

// NotedDue is [Notes.NotedDue].
func (r *Replica) NotedDue() (uint64, bool) { return r.notes.NotedDue() }

// ForgetDue is [Notes.ForgetDue].
func (r *Replica) ForgetDue() error { return r.notes.ForgetDue() }
