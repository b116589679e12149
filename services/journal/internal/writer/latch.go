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
	armed := state != nil && state.refusal == nil
	return armed && s.state.CompareAndSwap(state, &latchState{refusal: refusal})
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

// pass returns the refusal of a closed latch, and otherwise nil. A guest's change turns an armed latch into a written one.
func (s *Latch) pass(ofGuest bool) error {
	state := s.state.Load()
	armed := state != nil && state.refusal == nil
	if ofGuest && armed {
		s.state.CompareAndSwap(state, nil)
	}
	return s.Err()
}

// passLatch refuses a change if the writer's latch is closed.
func (w *Writer) passLatch(c *Change) error {
	if w.latch == nil || !w.latch.Unwritten() {
		return nil
	}
	ofGuest := !c.Replayed && !w.background.has(c.Image.ID())
	return w.latch.pass(ofGuest)
}
