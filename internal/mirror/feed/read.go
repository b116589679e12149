package feed

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

const (
	// readersMax bounds the journals that are read at a time for one line, and readBytes how much is
	// read ahead of each: so much memory they take.
	readersMax = 64
	readBytes  = 2 << 20
	// readIdle is how long a reader waits for more, which comes sooner through it than through a new
	// one; readHurry is how long while others wait for their turn, and readQuantum how much it may hand on then.
	readIdle    = 1500 * time.Millisecond
	readHurry   = 20 * time.Millisecond
	readQuantum = 1 << 20
)

// readers read journals for one line, each in its turn.
type readers struct {
	turns   chan struct{}
	waiting *atomic.Int32
	// pieces takes their messages one by one: who waits longest is served first.
	pieces chan piece
}

func newReaders() readers {
	return readers{turns: make(chan struct{}, readersMax), waiting: new(atomic.Int32), pieces: make(chan piece)}
}

// piece is what is left to be sent of a message.
type piece struct {
	feed    *feed
	message bus.Message
	offset  int
}

// errEnough ends a reader that goes on later.
var errEnough = errors.New("read enough for now")

// withSlot calls read when it is a reader's turn.
func (r readers) withSlot(ctx context.Context, read func() error) error {
	r.waiting.Add(1)
	select {
	case r.turns <- struct{}{}:
		r.waiting.Add(-1)
		defer func() { <-r.turns }()
		return read()
	case <-ctx.Done():
		r.waiting.Add(-1)
		return ctx.Err()
	}
}

// patience is how long a reader waits for more.
func (r readers) patience() time.Duration {
	if r.waiting.Load() > 0 {
		return readHurry
	}
	return readIdle
}

// read hands the line what the journal holds, until nothing more has come for a while, the follower
// has enough, or it is another's turn.
func (f *feed) read(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	all := f.line.readers
	err := all.withSlot(ctx, func() error {
		idle := time.AfterFunc(all.patience(), cancel)
		defer idle.Stop()
		handed := 0
		return f.journal.log.FollowBy(ctx, f.from(), readBytes, func(m bus.Message) error {
			idle.Stop()
			defer func() { idle.Reset(all.patience()) }()
			if handed += len(m.Data); handed > readQuantum && all.waiting.Load() > 0 {
				return errEnough
			}
			return f.hand(f.line.ctx, m)
		})
	})
	f.mu.Lock()
	f.reading = false
	f.mu.Unlock()
	if err != nil && ctx.Err() == nil && !errors.Is(err, errEnough) {
		f.line.end(f, fault.New(fault.NotReady, "the journal cannot be read on: %w", err))
		return
	}
	if f.done() {
		f.line.end(f, errClosed())
		return
	}
	f.moved(f.journal.reached()) // perhaps while the reader ended
}

func (f *feed) from() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.next
}

// hand gives a message to the line, and waits until that takes it.
func (f *feed) hand(ctx context.Context, m bus.Message) error {
	f.mu.Lock()
	enough, offset := f.held || f.ended, int(f.offset)
	f.mu.Unlock()
	if enough {
		return errEnough
	}
	if offset >= len(m.Data) { // what the follower has is of another message
		offset = 0
	}
	select {
	case f.line.readers.pieces <- piece{f, m, offset}:
		f.mu.Lock()
		f.next, f.offset = m.Sequence+1, 0
		f.mu.Unlock()
		if f.done() {
			return errEnough
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
