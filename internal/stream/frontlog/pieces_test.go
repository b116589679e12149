package frontlog

import (
	"testing"
	"testing/synctest"
)

func (r *rig) piece() {
	r.t.Helper()
	r.demand(r.AnswerPiece("entries", make([]byte, 4096), r.next, 1, r.finish), "a piece is refused")
}

func (r *rig) finish() {
	r.next++
	r.Finish("entries", nil)
}

func (r *rig) ringIsSynced() bool {
	r.Log.mu.Lock()
	defer r.Log.mu.Unlock()
	return r.cover.synced == r.cover.frames
}

func TestEachPieceIsFlushed(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.demand(r.warm(), "there is no ring")
		for range 3 {
			r.piece()
			r.demand(!r.ringIsSynced(), "a new piece counts as synced")
			done := make(chan error, 1)
			r.WhenFlushed(r.next+1, func(err error) { done <- err })
			r.must(<-done)
			r.demand(r.ringIsSynced(), "a flush has not synced the ring")
		}

		r.piece()
		r.finish()
		r.must(r.Drain(r.t.Context()))
		r.demand(r.ringIsSynced(), "the journal has a message of which a power cut may leave only a part")
	})
}

func TestClosingFinishesTheMessage(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.demand(r.warm(), "there is no ring")
		before := r.next
		r.piece()
		r.must(r.Close(r.t.Context()))
		synctest.Wait()
		r.with(func() { r.demand(r.synced == before+1, "the journal lacks an answered piece") })
	})
}

func TestNoMessageIsJoinedThatASyncWouldCutOrDelay(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.demand(r.warm(), "there is no ring")
		r.Log.mu.Lock()
		r.Log.demand.flushed, r.syncTook = flushReach, 2*ringSyncMax
		r.Log.mu.Unlock()
		r.demand(!r.mayJoin(), "replicas would wait for a slow disk")

		held := make(chan struct{})
		r.with(func() { r.held = held })
		r.Log.mu.Lock()
		r.Log.demand.flushed, r.syncTook = 3, 0
		r.Log.mu.Unlock()
		r.piece()
		r.piece()
		r.finish()
		r.demand(!r.mayJoin(), "the sync for one message would make only a part of the next durable")
		close(held)
		r.must(r.Drain(r.t.Context()))
		r.piece()
		r.finish()
	})
}
