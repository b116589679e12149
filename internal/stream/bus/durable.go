package bus

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/wait"
)

// Durable is a consumer whose position the server keeps. A caller that opens the same name continues where the last one
// stopped, and concurrent callers share the messages.
type Durable struct {
	consumer jetstream.Consumer
	stream   string
	bus      *Bus
}

// DurableConfig describes a durable consumer.
type DurableConfig struct {
	Name   string
	Filter string // subject; empty: all
	// FromStart starts a new consumer at the stream's first message instead of after its last.
	FromStart bool
	// Wait is how long a delivery may go without an acknowledgement or a progress report before it is redelivered.
	Wait time.Duration
	// Idle is how long the server keeps an unused consumer.
	Idle time.Duration
}

// Delivery is a delivered message that must be acknowledged.
type Delivery struct {
	Message
	Tries   uint64    // number of deliveries, including this one
	Stored  time.Time // when the stream stored it, by the server's clock
	msg     jetstream.Msg
	durable *Durable
}

// OpenDurable opens a durable consumer, and creates it if it is missing. One message is outstanding at a time: the next
// is delivered when that one is done.
func (b *Bus) OpenDurable(ctx context.Context, stream string, cfg DurableConfig) (*Durable, error) {
	from := jetstream.DeliverNewPolicy
	if cfg.FromStart {
		from = jetstream.DeliverAllPolicy
	}
	consumer, err := b.js.CreateOrUpdateConsumer(ctx, stream, jetstream.ConsumerConfig{
		Durable:           cfg.Name,
		FilterSubject:     cfg.Filter,
		DeliverPolicy:     from,
		AckPolicy:         jetstream.AckExplicitPolicy,
		AckWait:           cfg.Wait,
		MaxAckPending:     1,
		MaxDeliver:        -1,
		InactiveThreshold: cfg.Idle,
	})
	if err != nil {
		return nil, fmt.Errorf("open consumer %s in stream %s: %w", cfg.Name, stream, streamError(err))
	}
	if err := b.resetAckWait(stream, consumer.CachedInfo()); err != nil {
		return nil, fmt.Errorf("open consumer %s in stream %s: %w", cfg.Name, stream, err)
	}
	return &Durable{consumer, stream, b}, nil
}

// resetAckWait restarts the server's redelivery timer for the consumer's unacknowledged message, if there is one. The
// timer uses the wall clock. If the clock was set back, a message whose receiver has died would be redelivered that
// much later. The restart takes no message away from a running receiver, which reports progress all the time.
func (b *Bus) resetAckWait(stream string, info *jetstream.ConsumerInfo) error {
	if info == nil || info.NumAckPending == 0 {
		return nil
	}
	// The server's format: deliveries, stream sequence, consumer sequence, time, pending messages.
	subject := fmt.Sprintf("$JS.ACK.%s.%s.1.%d.%d.0.0", stream, info.Name, info.Delivered.Stream, info.Delivered.Consumer)
	return b.nc.Publish(subject, []byte("+WPI"))
}

// Next waits for the next message until ctx ends.
func (d *Durable) Next(ctx context.Context) (Delivery, error) {
	msg, err := d.pull(ctx)
	if err != nil {
		return Delivery{}, fmt.Errorf("read stream %s: %w", d.stream, streamError(err))
	}
	meta, err := msg.Metadata()
	if err != nil {
		return Delivery{}, fmt.Errorf("read stream %s: %w", d.stream, err)
	}
	return Delivery{
		Message: Message{meta.Sequence.Stream, msg.Subject(), msg.Data()},
		Tries:   meta.NumDelivered,
		Stored:  meta.Timestamp,
		msg:     msg,
		durable: d,
	}, nil
}

// pull waits for the consumer's next message until ctx ends.
//
// It uses a new iterator for each message, to avoid a flaw of nats.go 1.55 and 1.56: a reused iterator skips its pull
// request if its goroutine is still sending the previous request, and then waits in vain until it has missed two
// heartbeats. A plain fetch would not do either, because only an iterator repeats its request after a reconnect.
func (d *Durable) pull(ctx context.Context) (jetstream.Msg, error) {
	pulling := []jetstream.PullMessagesOpt{jetstream.PullMaxMessages(1)}
	if d.bus.clustered() { // a request is lost with the consumer's leader, and repeated when its heartbeats stop
		pulling = append(pulling, jetstream.PullHeartbeat(attemptTimeout/2), jetstream.WithMessagesErrOnMissingHeartbeat(false))
	}
	it, err := d.consumer.Messages(pulling...)
	if err != nil {
		return nil, err
	}
	defer it.Stop()
	for !d.bus.nc.IsConnected() { // the iterator has not seen this outage begin, so it would ignore its end
		if d.bus.nc.IsClosed() {
			return nil, nats.ErrConnectionClosed
		}
		if !wait.Sleep(ctx, readRetryDelay) {
			return nil, ctx.Err()
		}
	}
	return it.Next(jetstream.NextContext(ctx))
}

// Pending returns how many messages are not done: those that wait for delivery, and those that are delivered but not
// acknowledged.
func (d *Durable) Pending(ctx context.Context) (uint64, error) {
	info, err := retried(ctx, d.bus, d.stream, d.consumer.Info)
	if err != nil {
		return 0, fmt.Errorf("read a consumer of stream %s: %w", d.stream, streamError(err))
	}
	return info.NumPending + uint64(max(info.NumAckPending, 0)), nil
}

// Done acknowledges the message, and returns once the server has confirmed that.
func (m *Delivery) Done(ctx context.Context) error {
	if err := m.durable.bus.retry(ctx, m.durable.stream, m.msg.DoubleAck); err != nil {
		return fmt.Errorf("message %d is done: %w", m.Sequence, err)
	}
	return nil
}

// Again returns the message to the server, for redelivery after a pause.
func (m *Delivery) Again(pause time.Duration) error {
	if err := m.msg.NakWithDelay(pause); err != nil {
		return fmt.Errorf("give message %d back: %w", m.Sequence, err)
	}
	return nil
}

// Working reports progress, which postpones the message's redelivery by [DurableConfig].Wait.
func (m *Delivery) Working() error {
	if err := m.msg.InProgress(); err != nil {
		return fmt.Errorf("keep message %d: %w", m.Sequence, err)
	}
	return nil
}
