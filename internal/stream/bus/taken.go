package bus

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/wait"
)

// A JetStream request without responders is resent every responderDelay, for responderTimeout. A server whose users
// change briefly disconnects the account from JetStream.
const (
	responderTimeout = 2 * time.Second
	responderDelay   = 10 * time.Millisecond
)

// retried sends a request about a stream until it finds a responder: a request without one changed nothing, and may be
// resent. In a cluster it is resent until there is a reply, so it must be idempotent.
func retried[T any](ctx context.Context, b *Bus, stream string, request func(context.Context) (T, error)) (answer T, err error) {
	if b.clustered() {
		err = b.retryBounded(ctx, stream, func(ctx context.Context) error {
			answer, err = request(ctx)
			return err
		})
		return answer, err
	}
	deadline := time.Now().Add(responderTimeout)
	for {
		answer, err = request(ctx)
		if !errors.Is(err, nats.ErrNoResponders) || time.Now().After(deadline) || !wait.Sleep(ctx, responderDelay) {
			return answer, err
		}
	}
}

// retry is [retried] for a request without a result.
func (b *Bus) retry(ctx context.Context, stream string, request func(context.Context) error) error {
	_, err := retried(ctx, b, stream, func(ctx context.Context) (struct{}, error) { return struct{}{}, request(ctx) })
	return err
}

// retryingJS wraps JetStream so that each request of a bus is [retried]. Publishes take another path, and do not need
// that.
type retryingJS struct {
	jetstream.JetStream
	bus *Bus
}

// Stream implements [jetstream.JetStream]. The stream's cached state is [fromCurrentLeader].
func (t retryingJS) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	known := t.bus.clustered()
	s, err := retried(ctx, t.bus, name, func(ctx context.Context) (jetstream.Stream, error) {
		s, err := t.JetStream.Stream(ctx, name)
		if err == nil && known && !fromCurrentLeader(s.CachedInfo()) {
			return nil, errUnsettled
		}
		return s, err
	})
	if err != nil {
		return nil, err
	}
	if !known && s.CachedInfo().Config.Replicas > 1 {
		t.bus.replicates.Store(true)
		return t.Stream(ctx, name)
	}
	// Get messages through the API. A direct get is answered by any replica, with an empty message if there is none, and
	// cannot be granted to any user (package grants).
	s.CachedInfo().Config.AllowDirect = false
	return retryingStream{s, t.bus, name}, nil
}

// CreateStream implements [jetstream.JetStream].
func (t retryingJS) CreateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	// The stream's first election comes just before the reply, and is no reason to retry.
	return retried(ctx, t.bus, "", func(ctx context.Context) (jetstream.Stream, error) { return t.JetStream.CreateStream(ctx, cfg) })
}

// UpdateStream implements [jetstream.JetStream].
func (t retryingJS) UpdateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	s, err := retried(ctx, t.bus, cfg.Name, func(ctx context.Context) (jetstream.Stream, error) { return t.JetStream.UpdateStream(ctx, cfg) })
	if err != nil {
		return nil, err
	}
	return retryingStream{s, t.bus, cfg.Name}, nil
}

// OrderedConsumer implements [jetstream.JetStream].
func (t retryingJS) OrderedConsumer(ctx context.Context, stream string, cfg jetstream.OrderedConsumerConfig) (jetstream.Consumer, error) {
	return retried(ctx, t.bus, stream, func(ctx context.Context) (jetstream.Consumer, error) {
		return t.JetStream.OrderedConsumer(ctx, stream, cfg)
	})
}

// CreateOrUpdateConsumer implements [jetstream.JetStream].
func (t retryingJS) CreateOrUpdateConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	return retried(ctx, t.bus, stream, func(ctx context.Context) (jetstream.Consumer, error) {
		return t.JetStream.CreateOrUpdateConsumer(ctx, stream, cfg)
	})
}

// retryingStream wraps a stream so that each request of a bus is [retried].
type retryingStream struct {
	jetstream.Stream
	bus  *Bus
	name string
}

// GetMsg implements [jetstream.Stream]. A message is the same on every server that has it. Its absence counts only if
// it is reported after a check for [fromCurrentLeader].
func (t retryingStream) GetMsg(ctx context.Context, seq uint64, opts ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	get := func(ctx context.Context) (*jetstream.RawStreamMsg, error) { return t.Stream.GetMsg(ctx, seq, opts...) }
	m, err := retried(ctx, t.bus, t.name, get)
	if !errors.Is(err, jetstream.ErrMsgNotFound) || !t.bus.clustered() {
		return m, err
	}
	if _, err := t.bus.js.Stream(ctx, t.name); err != nil {
		return nil, err
	}
	return retried(ctx, t.bus, t.name, get)
}

// GetLastMsgForSubject implements [jetstream.Stream]. It is as new as the state that came with the stream, or newer.
func (t retryingStream) GetLastMsgForSubject(ctx context.Context, subject string) (*jetstream.RawStreamMsg, error) {
	return retried(ctx, t.bus, t.name, func(ctx context.Context) (*jetstream.RawStreamMsg, error) {
		return t.Stream.GetLastMsgForSubject(ctx, subject)
	})
}

// Purge implements [jetstream.Stream]. In a cluster it may be sent long after it was decided, so it checks that the
// stream was not recreated, with other sequences.
func (t retryingStream) Purge(ctx context.Context, opts ...jetstream.StreamPurgeOpt) error {
	return t.bus.retry(ctx, t.name, func(ctx context.Context) error {
		if t.bus.clustered() {
			if _, err := t.bus.sameStream(ctx, readSpec{stream: t.name, created: t.CachedInfo().Created}); err != nil {
				return err
			}
		}
		return t.Stream.Purge(ctx, opts...)
	})
}
