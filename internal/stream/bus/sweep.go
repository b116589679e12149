package bus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/wait"
)

// Sweep drops the messages that match a filter below a sequence, which is above 1. It is for records that do no harm if
// a power cut brings them back, so it syncs nothing. The server rewrites no block for it.
func (b *Bus) Sweep(ctx context.Context, stream, filter string, below uint64) error {
	if err := b.checkPurgeSpace(); err != nil {
		return fmt.Errorf("purge %s: %w", filter, err)
	}
	s, err := b.js.Stream(ctx, stream)
	if err == nil {
		err = s.Purge(ctx, jetstream.WithPurgeSubject(filter), jetstream.WithPurgeSequence(below))
	}
	if err != nil {
		return fmt.Errorf("purge %s: %w", filter, streamError(err))
	}
	return nil
}

// catchUp tells when a watch has seen all that was there at its start. The watch counts the messages that the server
// has announced, but that count is never reached if some are swept before their delivery.
type catchUp struct {
	done func() // may be called any number of times
	next atomic.Uint64
	stop func() // ends the background work, and waits for it
}

// newCatchUp returns a catchUp that calls caughtUp once: at done, or when the stream has no further message for the
// watch. The watch stores in next the sequence after each message that it has processed.
func (b *Bus) newCatchUp(ctx context.Context, stream, filter string, caughtUp func()) *catchUp {
	ctx, cancel := context.WithCancel(ctx)
	var looking sync.WaitGroup
	c := &catchUp{
		done: sync.OnceFunc(func() { cancel(); caughtUp() }),
		stop: func() { cancel(); looking.Wait() },
	}
	c.next.Store(1)
	looking.Go(func() {
		for wait.Sleep(ctx, silenceTimeout) {
			s, err := b.js.Stream(ctx, stream)
			if err != nil {
				continue
			}
			_, err = s.GetMsg(ctx, c.next.Load(), jetstream.WithGetMsgSubject(filter))
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				c.done()
			}
		}
	})
	return c
}
