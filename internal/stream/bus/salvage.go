package bus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// Readable calls f with every readable message of a stream from a sequence on, in order, and reports whether others are
// damaged: the server skips those silently. The stream must have no writer meanwhile, or a replaced message may count
// as damaged.
func (b *Bus) Readable(ctx context.Context, stream string, from uint64, f func(Message) error) (damaged bool, err error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return false, fmt.Errorf("read stream %s: %w", stream, streamError(err))
	}
	held := s.CachedInfo().State
	expected := held.Msgs
	if from > held.FirstSeq {
		expected = held.LastSeq + 1 - min(from, held.LastSeq+1)
	}
	if expected == 0 {
		return false, nil
	}
	next := max(held.FirstSeq, from, 1)
	in, stop, err := b.incoming(ctx, readSpec{stream: stream}, next)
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
		read, next = read+1, m.sequence+1
		if err := f(Message{m.sequence, m.subject, m.data}); err != nil {
			return false, err
		}
		if m.sequence == held.LastSeq {
			return read < expected, nil
		}
	}
}

// noneReadable reports whether a stream has no readable message between two sequences, inclusive. Until the server
// confirms that, one may be in flight.
func (b *Bus) noneReadable(ctx context.Context, s jetstream.Stream, from, to uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	m, err := s.GetMsg(ctx, from, jetstream.WithGetMsgSubject(">"))
	return err == nil && m.Sequence > to || errors.Is(streamError(err), ErrNotFound)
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

// Refill creates a missing stream and stores messages in it, at consecutive sequences from first on. They are safe when
// it returns.
func (b *Bus) Refill(ctx context.Context, s events.Stream, first uint64, messages []Message) error {
	cfg := replicated(streamConfig(s), b.Replicas())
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
