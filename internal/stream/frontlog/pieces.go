package frontlog

import (
	"slices"
	"time"

	"tidemark/internal/base/wait"
)

const (
	// piecesMax bounds the pieces of a message. It is below flushReach, so that [demand] remembers a flush of any of them.
	piecesMax = 32
	// ringSyncMax bounds the sync for which replicas are kept waiting.
	ringSyncMax = 10 * time.Millisecond
)

// unfinished is a message whose first pieces are answered from the ring, and which is not queued for the journal yet.
type unfinished struct {
	sequence      uint64
	pieces, bytes int
	finish        func() // makes the writer call [Log.Finish]
}

// AnswerPiece is [Log.Answer] for a piece of the message after the sequence last: a sealed message that continues the piece
// before. The pieces go only into the ring. The caller joins them and calls [Log.Finish] before it stores anything else, and
// also when finish is called.
func (l *Log) AnswerPiece(subject string, data []byte, last uint64, entries int, finish func()) (stored bool) {
	if !l.mayJoin() || l.chooseRoute(len(data), entries) != frameFirst || !l.journalHasRoom() {
		return false
	}
	return l.writeFrame(message{subject: subject, data: data, sequence: last + 1}, func() {
		l.counts.Early++
		l.unfinished = unfinished{last + 1, l.unfinished.pieces + 1, l.unfinished.bytes + len(data), finish}
	})
}

// mayJoin reports whether a message is unfinished, or one may begin; see syncFirst in [Log.Finish].
func (l *Log) mayJoin() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.unfinished.pieces > 0:
		return true
	case l.demand.flushed > 0 && l.syncTook > ringSyncMax:
		return false
	}
	// The sync for a queued message also takes the first pieces of the next, which must then wait for a sync too.
	return l.demand.flushed > piecesMax || !slices.ContainsFunc(l.queue, func(m message) bool { return m.syncFirst })
}

// TakesPiece reports whether the unfinished message, if there is one, has room for another piece of some bytes.
func (l *Log) TakesPiece(bytes int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.unfinished.pieces < piecesMax && l.unfinished.bytes+bytes <= frameMax
}

// Finish queues the unfinished message for the journal. data are its pieces, joined.
func (l *Log) Finish(subject string, data []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := message{subject: subject, data: data, sequence: l.unfinished.sequence}
	// A power cut may leave only the flushed pieces, of which the recovery makes a shorter message. A replica that is promoted
	// with the longer one would then have another history. So the journal, from which replicas read, waits for the rest.
	m.syncFirst = l.unfinished.pieces > 1 && l.demand.flushed > 0
	l.queue = append(l.queue, m)
	l.unfinished = unfinished{}
	l.counts.Joined++
	wait.Wake(l.wake)
}

// finishPieces returns when no message is unfinished. The ring must accept no more frames.
func (l *Log) finishPieces() {
	l.framing.Lock() // a frame may be on its way
	l.mu.Lock()
	finish := l.unfinished.finish
	l.mu.Unlock()
	l.framing.Unlock()
	if finish != nil {
		finish()
	}
}
