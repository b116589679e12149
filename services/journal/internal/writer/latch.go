package writer

import "sync/atomic"

// Latch decides between a guest's first write and the refusal of all changes: whichever comes first excludes the other.
// The writers of a directory share one. The zero value counts as written.
//
//	Reset ──> armed ──a guest's change──> written
//	            └──Close──> closed
type Latch struct {
	state atomic.Pointer[latchState] // nil once written
}

// latchState is armed while refusal is nil, and otherwise closed.
type latchState struct{ refusal error }

// Reset makes the latch armed or written. No writer may be running.
func (s *Latch) Reset(armed bool) {
	var state *latchState
	if armed {
		state = &latchState{}
	}
	s.state.Store(state)
}

// Close makes all further changes of data fail with refusal. It does so, and returns true, only if the latch is armed.
func (s *Latch) Close(refusal error) bool {
	state := s.state.Load()
	return state != nil && state.refusal == nil && s.state.CompareAndSwap(state, &latchState{refusal})
}

// Unwritten reports whether the latch is armed or closed.
func (s *Latch) Unwritten() bool { return s.state.Load() != nil }

// Err returns the refusal of a closed latch, and otherwise nil.
func (s *Latch) Err() error {
	if state := s.state.Load(); state != nil {
		return state.refusal
	}
	return nil
}

// pass admits or refuses a change.
func (s *Latch) pass(ofGuest bool) error {
	if state := s.state.Load(); ofGuest && state != nil && state.refusal == nil {
		s.state.CompareAndSwap(state, nil)
	}
	return s.Err()
}

// passLatch refuses a change if the writer's latch is closed.
func (w *Writer) passLatch(c *Change) error {
	if w.latch == nil || !w.latch.Unwritten() {
		return nil
	}
	return w.latch.pass(!c.Replayed && !w.background.has(c.Image.ID()))
}
