package writer

// A journal message costs far more than a small write, at this site and at each replica. So while a client sends single writes
// in a steady stream, the front log answers each as a piece, and the pieces are joined into one message. No mark ever lies
// between two pieces, because the applier has the message finished before it tells where the log ends.

import (
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
)

const (
	// unfinishedAgeMax bounds how long a piece is withheld from the journal, and so from replicas.
	unfinishedAgeMax = 5 * time.Millisecond
	// A stream is steady after steadyWrites that were at most steadyGap apart. All other writes keep a time of their own, which
	// a restore to a time needs.
	steadyWrites = 32
	steadyGap    = 2 * time.Millisecond
)

// steadiness tells a steady stream of writes from others.
type steadiness struct {
	last   time.Time
	writes int
}

// count records a write, and reports whether it belongs to a steady stream.
func (s *steadiness) count(now time.Time) bool {
	if now.Sub(s.last) > steadyGap {
		s.writes = 0
	}
	s.last = now
	s.writes++
	return s.writes > steadyWrites
}

// unfinished is the message at the end of the log whose pieces are answered and staged.
type unfinished struct {
	// sequence is that of the message, or zero if there is none. It changes under mu.
	sequence atomic.Uint64
	// mu also guards the mark in [endState] while there is such a message. It is taken after the writer's lock.
	mu     sync.Mutex
	pieces [][]byte
	timer  *time.Timer
}

// answerPiece offers a batch to the front log as a piece, and reports whether it is logged. Otherwise no message is unfinished,
// and the batch is the next one.
func (w *Writer) answerPiece(b *openBatch) bool {
	u := &w.unfinished
	u.mu.Lock()
	defer u.mu.Unlock()
	if !w.front.TakesPiece(b.builder.Size()) {
		w.finishLocked()
	}
	sequence := u.sequence.Load()
	if sequence == 0 {
		sequence = w.applier.LastSequence() + 1
	}

	if w.seal(b) != nil || !w.front.AnswerPiece(w.subject, b.sealed.buffer, sequence-1, b.builder.Count(), w.finish) {
		w.finishLocked()
		events.Rechain(b.sealed.buffer, w.end.mark.Chain)
		return false
	}
	w.end.mark = b.sealed.batch.End
	w.end.inRun = false
	w.applier.Stage(b.sealed.batch)
	u.pieces = append(u.pieces, b.sealed.buffer)
	if u.sequence.Swap(sequence) == 0 {
		u.timer = time.AfterFunc(unfinishedAgeMax, w.FinishLogged)
	}
	return true
}

// FinishLogged passes the unfinished message to the journal and the applier, if there is one. It does not wait for either. w is
// nil before the first claim.
func (w *Writer) FinishLogged() {
	if w != nil && w.unfinished.sequence.Load() != 0 {
		w.finish()
	}
}

// finish is [Writer.FinishLogged] also for a first piece that is just being answered.
func (w *Writer) finish() {
	w.unfinished.mu.Lock()
	defer w.unfinished.mu.Unlock()
	w.finishLocked()
}

// finishLocked is [Writer.FinishLogged] for a caller that holds the lock of w.unfinished.
func (w *Writer) finishLocked() {
	u := &w.unfinished
	if len(u.pieces) == 0 {
		return
	}
	u.timer.Stop()
	size, memory := 0, 0
	for _, piece := range u.pieces {
		size += len(piece)
		memory += cap(piece)
	}
	s := sealedBatch{buffer: events.JoinBatches(w.buffers.exactly(size), u.pieces), pieces: u.pieces}
	s.batch, _ = events.DecodeSealed(s.buffer) // each piece has been decoded

	w.front.Finish(w.subject, s.buffer)
	w.end.mark = s.batch.End
	w.logged.add(s)
	w.applier.LoggedStaged(s.batch, u.sequence.Load(), cap(s.buffer)+memory)
	u.pieces = nil
	u.sequence.Store(0)
}

// lastSequence returns the sequence of the newest logged message, and leaves that unfinished if it is.
func (w *Writer) lastSequence() uint64 {
	if sequence := w.unfinished.sequence.Load(); sequence != 0 {
		return sequence
	}
	return w.applier.LastSequence()
}
