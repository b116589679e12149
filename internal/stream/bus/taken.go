package bus

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/wait"
)

// takenTime is how long a request to JetStream is sent again while nobody takes it, takenWait
// what is waited in between. A server whose users change takes the account's way to
// JetStream away for a moment, and gives it back.
const (
	takenTime = 2 * time.Second
	takenWait = 10 * time.Millisecond
)

// taken asks about a stream until somebody takes the request: one that nobody took changed nothing, and may be
// sent again. A cluster is asked until it answers, so the request must bear being repeated.
func taken[T any](ctx context.Context, b *Bus, stream string, ask func(context.Context) (T, error)) (answer T, err error) {
	if b.cluster.known() {
		err = b.cluster.patiently(ctx, stream, func(ctx context.Context) error {
			answer, err = ask(ctx)
			return err
		})
		return answer, err
	}
	deadline := time.Now().Add(takenTime)
	for {
		answer, err = ask(ctx)
		if !errors.Is(err, nats.ErrNoResponders) || time.Now().After(deadline) || !wait.Sleep(ctx, takenWait) {
			return answer, err
		}
	}
}

// done is taken for a request whose answer says nothing.
func done(ctx context.Context, b *Bus, stream string, ask func(context.Context) error) error {
	_, err := taken(ctx, b, stream, func(ctx context.Context) (struct{}, error) { return struct{}{}, ask(ctx) })
	return err
}

// takenBy is JetStream of which each request that a bus makes is sent until somebody takes it.
// What a stream is published to goes another way, and needs none of it.
type takenBy struct {
	jetstream.JetStream
	bus *Bus
}

// Stream implements [jetstream.JetStream]. The state that comes with it is [vouched] for.
func (t takenBy) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	known := t.bus.cluster.known()
	s, err := taken(ctx, t.bus, name, func(ctx context.Context) (jetstream.Stream, error) {
		s, err := t.JetStream.Stream(ctx, name)
		if err == nil && known && !vouched(s.CachedInfo()) {
			return nil, errUnsettled
		}
		return s, err
	})
	if err != nil {
		return nil, err
	}
	if !known && s.CachedInfo().Config.Replicas > 1 {
		t.bus.cluster.replicates.Store(true)
		return t.Stream(ctx, name)
	}
	// Messages are asked for by the API: a direct get is answered by any replica, with an empty message
	// where there is none, and may be granted to nobody (package grants).
	s.CachedInfo().Config.AllowDirect = false
	return takenStream{s, t.bus, name}, nil
}

// CreateStream implements [jetstream.JetStream].
func (t takenBy) CreateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	// The first election of the stream comes just before the answer, and is no reason to ask again.
	return taken(ctx, t.bus, "", func(ctx context.Context) (jetstream.Stream, error) { return t.JetStream.CreateStream(ctx, cfg) })
}

// UpdateStream implements [jetstream.JetStream].
func (t takenBy) UpdateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	s, err := taken(ctx, t.bus, cfg.Name, func(ctx context.Context) (jetstream.Stream, error) { return t.JetStream.UpdateStream(ctx, cfg) })
	if err != nil {
		return nil, err
	}
	return takenStream{s, t.bus, cfg.Name}, nil
}

// OrderedConsumer implements [jetstream.JetStream].
func (t takenBy) OrderedConsumer(ctx context.Context, stream string, cfg jetstream.OrderedConsumerConfig) (jetstream.Consumer, error) {
	return taken(ctx, t.bus, stream, func(ctx context.Context) (jetstream.Consumer, error) {
		return t.JetStream.OrderedConsumer(ctx, stream, cfg)
	})
}

// CreateOrUpdateConsumer implements [jetstream.JetStream].
func (t takenBy) CreateOrUpdateConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	return taken(ctx, t.bus, stream, func(ctx context.Context) (jetstream.Consumer, error) {
		return t.JetStream.CreateOrUpdateConsumer(ctx, stream, cfg)
	})
}

// takenStream is a stream of which each request that a bus makes is sent until somebody takes it.
type takenStream struct {
	jetstream.Stream
	bus  *Bus
	name string
}

// GetMsg implements [jetstream.Stream]. A message is the same at every server that has it. That there is none
// counts only when it is said after a leader was [vouched] for.
func (t takenStream) GetMsg(ctx context.Context, seq uint64, opts ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	get := func(ctx context.Context) (*jetstream.RawStreamMsg, error) { return t.Stream.GetMsg(ctx, seq, opts...) }
	m, err := taken(ctx, t.bus, t.name, get)
	if !errors.Is(err, jetstream.ErrMsgNotFound) || !t.bus.cluster.known() {
		return m, err
	}
	if _, err := t.bus.js.Stream(ctx, t.name); err != nil {
		return nil, err
	}
	return taken(ctx, t.bus, t.name, get)
}

// GetLastMsgForSubject implements [jetstream.Stream]. It is as new as the state that came with the stream, or newer.
func (t takenStream) GetLastMsgForSubject(ctx context.Context, subject string) (*jetstream.RawStreamMsg, error) {
	return taken(ctx, t.bus, t.name, func(ctx context.Context) (*jetstream.RawStreamMsg, error) {
		return t.Stream.GetLastMsgForSubject(ctx, subject)
	})
}

// Purge implements [jetstream.Stream]. In a cluster it may be sent long after it was decided, so not to a stream that
// was created again meanwhile, whose sequences are others.
func (t takenStream) Purge(ctx context.Context, opts ...jetstream.StreamPurgeOpt) error {
	return done(ctx, t.bus, t.name, func(ctx context.Context) error {
		if t.bus.cluster.known() {
			if _, err := t.bus.sameStream(ctx, reading{stream: t.name, made: t.CachedInfo().Created}); err != nil {
				return err
			}
		}
		return t.Stream.Purge(ctx, opts...)
	})
}
