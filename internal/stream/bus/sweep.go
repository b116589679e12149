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

// Sweep drops the messages whose subjects match filter, and that come before a given sequence. That sequence, the
// parameter below, must be greater than 1. Sweep syncs nothing, so it is only for records that do no harm if a power
// cut brings them back.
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

// newCatchUp helps a watch to detect that it has seen all messages that existed at its start, and calls caughtUp once
// when it has. Normally the watch counts its messages, and calls the result's done function. But if a message is purged
// before its delivery, the count is never reached. So a goroutine also asks the server periodically whether any
// matching message is left. For that, the watch must keep the result's next field at the sequence after the last
// message that it has processed.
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
