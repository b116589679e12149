package bus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// Readable calls f with every readable message of a stream from the sequence from on, in order. It reports whether any
// message in that range is damaged. The server skips damaged messages silently, so Readable detects them by counting.
// The stream must have no writer meanwhile, or a replaced message may count as damaged.
func (b *Bus) Readable(ctx context.Context, stream string, from uint64, f func(Message) error) (damaged bool, err error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return false, fmt.Errorf("read stream %s: %w", stream, streamError(err))
	}
	held := s.CachedInfo().State
	expected := held.Msgs // how many messages arrive if none is damaged
	if from > held.FirstSeq {
		expected = held.LastSeq + 1 - min(from, held.LastSeq+1)
	}
	if expected == 0 {
		return false, nil
	}

	next := max(held.FirstSeq, from, 1)
	in, stop, err := b.startReader(ctx, readSpec{stream: stream}, next)
	if err != nil {
		return false, fmt.Errorf("read stream %s: %w", stream, streamError(err))
	}
	defer stop()
	for read := uint64(0); ; {
		waiting, cancel := context.WithTimeout(ctx, silenceTimeout)
		m, err := in.next(waiting)
		cancel()
		switch {
		case err != nil && ctx.Err() != nil:
			return false, ctx.Err()
		case err != nil && waiting.Err() != nil:
			if b.noneReadable(ctx, s, next, held.LastSeq) { // the last messages do not arrive
				return true, nil
			}
			continue
		case err != nil:
			return false, fmt.Errorf("read stream %s: %w", stream, err)
		}

		if m.sequence > held.LastSeq {
			return read < expected, nil
		}
		read++
		next = m.sequence + 1
		if err := f(Message{m.sequence, m.subject, m.data}); err != nil {
			return false, err
		}
		if m.sequence == held.LastSeq {
			return read < expected, nil
		}
	}
}

// noneReadable reports whether the server confirms that a stream has no readable message between the sequences from and
// to, inclusive. It returns false if the request fails, because a message may then still be on its way to the reader.
func (b *Bus) noneReadable(ctx context.Context, s jetstream.Stream, from, to uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	m, err := s.GetMsg(ctx, from, jetstream.WithGetMsgSubject(">"))
	return (err == nil && m.Sequence > to) || errors.Is(streamError(err), ErrNotFound)
}

// Subjects returns the subjects of a stream's messages as the server lists them, including those of damaged messages.
func (b *Bus) Subjects(ctx context.Context, stream string) ([]string, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return nil, fmt.Errorf("subjects of stream %s: %w", stream, streamError(err))
	}
	info, err := retried(ctx, b, stream, func(ctx context.Context) (*jetstream.StreamInfo, error) {
		return s.Info(ctx, jetstream.WithSubjectFilter(">"))
	})
	if err != nil {
		return nil, fmt.Errorf("subjects of stream %s: %w", stream, streamError(err))
	}
	return slices.Sorted(maps.Keys(info.State.Subjects)), nil
}

// Refill creates a stream that is missing, and stores messages in it at consecutive sequences from first on. The
// messages are durable when Refill returns.
func (b *Bus) Refill(ctx context.Context, s events.Stream, first uint64, messages []Message) error {
	cfg := withReplicas(streamConfig(s), b.Replicas())
	cfg.FirstSeq = first
	if _, err := b.js.CreateStream(ctx, cfg); err != nil {
		return b.limitError("create", s, err)
	}
	for _, m := range messages {
		if _, err := b.storeOne(ctx, s.Name, nil, streamMsg(s.Name, m.Subject, m.Data)); err != nil {
			return fmt.Errorf("fill stream %s: %w", s.Name, err)
		}
	}
	return b.syncer.Sync(ctx, s.Name)
}

// copiesMax is how many messages Copy has in flight at a time.
const copiesMax = 64

// Copy appends the readable messages of a stream, from the sequence next on, to another stream under the given subject,
// and syncs them. It returns the sequence at which a later Copy continues.
func (b *Bus) Copy(ctx context.Context, stream string, next uint64, to events.Stream, subject string) (uint64, error) {
	if err := b.EnsureStreams(ctx, []events.Stream{to}); err != nil {
		return next, err
	}
	var inFlight []jetstream.PubAckFuture
	_, err := b.Readable(ctx, stream, next, func(m Message) error {
		if err := b.checkLogSpace(); err != nil {
			return err
		}
		// A cluster gets one message at a time. With several in flight, an election could drop one and store later ones.
		if b.clustered() {
			_, err := b.storeReplicated(ctx, to.Name, nil, streamMsg(to.Name, subject, m.Data))
			if err == nil {
				b.space.Wrote(len(m.Data))
				next = m.Sequence + 1
			}
			return err
		}
		ack, err := b.js.PublishMsgAsync(&nats.Msg{Subject: subject, Data: m.Data}, jetstream.WithExpectStream(to.Name))
		if err != nil {
			return b.publishError(err)
		}
		b.space.Wrote(len(m.Data))
		next = m.Sequence + 1
		inFlight = append(inFlight, ack)
		if len(inFlight) > copiesMax {
			err = b.awaitStored(ctx, inFlight[0])
			inFlight = inFlight[1:]
		}
		return err
	})

	for _, ack := range inFlight {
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

// Drop deletes the messages of a subject. If no readable message remains, it also deletes the whole stream, because
// that is the only way to delete damaged messages.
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
	err = streamError(err)
	if !errors.Is(err, ErrNotFound) { // a readable message remains, or the lookup has failed
		return err
	}
	return b.RemoveLog(ctx, stream)
}
