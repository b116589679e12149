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

// Reset sets the latch for a new opening. If armed is true, no guest has written yet, and [Latch.Close] can still
// refuse all changes. Otherwise the latch counts as written, and cannot be closed. No writer may be running.
func (s *Latch) Reset(armed bool) {
	var state *latchState
	if armed {
		state = &latchState{}
	}
	s.state.Store(state)
}

// Arm makes a written latch armed again. The caller must find out itself what was written before.
func (s *Latch) Arm() { s.state.CompareAndSwap(nil, &latchState{}) }

// Disarm makes an armed latch count as written. A closed one stays closed.
func (s *Latch) Disarm() { _ = s.pass(true) } // the error only says that it is closed

// Close makes all further changes of data fail with refusal, because another site has replaced this primary. It does
// so, and returns true, only if the latch is armed: no guest has written, and the latch is not closed already.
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

// pass returns the error with which a change is refused if the latch is closed, as it is at a replaced primary, and
// otherwise nil. ofGuest is set if a guest makes the change. The first such change turns an armed latch into a written
// one, which can no longer be closed.
func (s *Latch) pass(ofGuest bool) error {
	state := s.state.Load()
	armed := state != nil && state.refusal == nil
	if ofGuest && armed {
		s.state.CompareAndSwap(state, nil)
	}
	return s.Err()
}

// passLatch refuses a change if another site has replaced this primary, which the writer's [Latch] records. Otherwise a
// guest's change marks the latch as written, so that this primary can no longer give way. Replayed changes and
// background work do not count as a guest's.
func (w *Writer) passLatch(c *Change) error {
	if w.latch == nil || !w.latch.Unwritten() {
		return nil
	}
	ofGuest := !c.Replayed && !w.background.has(c.Image.ID())
	return w.latch.pass(ofGuest)
}
