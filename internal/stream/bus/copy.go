package bus

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// copiesMax is how many messages Copy has in flight at a time.
const copiesMax = 64

// Copy appends the readable messages of a stream, from the sequence next on, to another stream under the given subject,
// and syncs them. It returns the sequence at which a later Copy continues.
func (b *Bus) Copy(ctx context.Context, stream string, next uint64, to events.Stream, subject string) (uint64, error) {
	if err := b.EnsureStreams(ctx, []events.Stream{to}); err != nil {
		return next, err
	}
	var underway []jetstream.PubAckFuture
	_, err := b.Readable(ctx, stream, next, func(m Message) error {
		if err := b.checkLogSpace(); err != nil {
			return err
		}
		if b.clustered() { // one at a time: an election could drop some from the middle
			_, err := b.storeReplicated(ctx, to.Name, nil, streamMsg(to.Name, subject, m.Data))
			if err == nil {
				b.Wrote(len(m.Data))
				next = m.Sequence + 1
			}
			return err
		}
		ack, err := b.js.PublishMsgAsync(&nats.Msg{Subject: subject, Data: m.Data}, jetstream.WithExpectStream(to.Name))
		if err != nil {
			return b.publishError(err)
		}
		b.Wrote(len(m.Data))
		next, underway = m.Sequence+1, append(underway, ack)
		if len(underway) > copiesMax {
			err, underway = b.awaitStored(ctx, underway[0]), underway[1:]
		}
		return err
	})
	for _, ack := range underway {
		err = errors.Join(err, b.awaitStored(ctx, ack))
	}
	if err == nil {
		err = b.syncer.Sync(ctx, to.Name)
	}
	if err != nil {
		return next, fmt.Errorf("copy stream %s to %s: %w", stream, to.Name, err)
	}
	return next, nil
}

// awaitStored waits until a message is stored.
func (b *Bus) awaitStored(ctx context.Context, ack jetstream.PubAckFuture) error {
	select {
	case <-ack.Ok():
		return nil
	case err := <-ack.Err():
		return b.publishError(err)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Drop deletes the messages of a subject, and the whole stream if no readable message remains: damaged messages cannot
// be deleted on their own.
func (b *Bus) Drop(ctx context.Context, stream, subject string) error {
	s, err := b.js.Stream(ctx, stream)
	if err == nil {
		err = s.Purge(ctx, jetstream.WithPurgeSubject(subject))
	}
	if err == nil {
		err = b.syncer.Trimmed(ctx, stream)
	}
	if err != nil {
		return fmt.Errorf("drop %s of stream %s: %w", subject, stream, streamError(err))
	}
	_, err = s.GetMsg(ctx, 1, jetstream.WithGetMsgSubject(">"))
	if err = streamError(err); !errors.Is(err, ErrNotFound) {
		return err
	}
	return b.RemoveLog(ctx, stream)
}
