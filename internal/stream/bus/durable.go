package bus

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/wait"
)

// Durable is a place in a stream that the server keeps: whoever opens it by the same name
// goes on where the last one stopped, and several share what comes.
type Durable struct {
	consumer jetstream.Consumer
	stream   string
	bus      *Bus
}

// DurableConfig says what a place in a stream is.
type DurableConfig struct {
	Name   string
	Filter string // subject; empty: all
	// FromStart makes a place that there is none of at the stream's first message, not
	// behind its last.
	FromStart bool
	// Wait is how long whoever was given a message may be silent about it before somebody
	// is given it again.
	Wait time.Duration
	// Idle is how long the server keeps a place that nobody asks for.
	Idle time.Duration
}

// Delivery is a message that was given out and must be answered for.
type Delivery struct {
	Message
	Tries  uint64    // how often it was given out, this one included
	Stored time.Time // when the stream took it, by the server's clock
	msg    jetstream.Msg
	place  *Durable
}

// OpenDurable opens a place, and makes it if there is none. One message is out at a time:
// the next one comes when that is done.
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
		return nil, fmt.Errorf("open place %s in stream %s: %w", cfg.Name, stream, streamError(err))
	}
	if err := b.renewOut(stream, consumer.CachedInfo()); err != nil {
		return nil, fmt.Errorf("open place %s in stream %s: %w", cfg.Name, stream, err)
	}
	return &Durable{consumer, stream, b}, nil
}

// renewOut has the server count anew how long nobody has said anything of the message that is
// out. It counts by the wall clock: where that was set back since, whoever had the message and
// died would keep it for as long again. One who works on it says so all the time, and keeps it.
func (b *Bus) renewOut(stream string, info *jetstream.ConsumerInfo) error {
	if info == nil || info.NumAckPending == 0 {
		return nil
	}
	// As the server makes it: tries, sequence in the stream and at the place, time, and how many follow.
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
		Tries:   meta.NumDelivered, Stored: meta.Timestamp, msg: msg, place: d,
	}, nil
}

// pull takes a new iterator for each message. One that is used again sends no request while its
// goroutine has not returned from sending the last, and then waits in vain until it misses two
// heartbeats (nats.go 1.55 and 1.56). Unlike a fetch, an iterator asks again after a reconnect.
func (d *Durable) pull(ctx context.Context) (jetstream.Msg, error) {
	pulling := []jetstream.PullMessagesOpt{jetstream.PullMaxMessages(1)}
	if d.bus.cluster.known() { // a request dies with the leader of the place, and is made again when its heartbeats end
		pulling = append(pulling, jetstream.PullHeartbeat(tryTime/2), jetstream.WithMessagesErrOnMissingHeartbeat(false))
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
		if !wait.Sleep(ctx, brokenWait) {
			return nil, ctx.Err()
		}
	}
	return it.Next(jetstream.NextContext(ctx))
}

// Behind returns how many messages are not done.
func (d *Durable) Behind(ctx context.Context) (uint64, error) {
	info, err := taken(ctx, d.bus, d.stream, d.consumer.Info)
	if err != nil {
		return 0, fmt.Errorf("look at a place in stream %s: %w", d.stream, streamError(err))
	}
	return info.NumPending + uint64(max(info.NumAckPending, 0)), nil
}

// Done says that the message is dealt with for good, and returns once the server knows.
func (m *Delivery) Done(ctx context.Context) error {
	if err := done(ctx, m.place.bus, m.place.stream, m.msg.DoubleAck); err != nil {
		return fmt.Errorf("message %d is done: %w", m.Sequence, err)
	}
	return nil
}

// Again gives the message back, to be given out again after a pause.
func (m *Delivery) Again(pause time.Duration) error {
	if err := m.msg.NakWithDelay(pause); err != nil {
		return fmt.Errorf("give message %d back: %w", m.Sequence, err)
	}
	return nil
}

// Working says that the message is being dealt with: nobody else is given it for another
// [DurableConfig] Wait.
func (m *Delivery) Working() error {
	if err := m.msg.InProgress(); err != nil {
		return fmt.Errorf("keep message %d: %w", m.Sequence, err)
	}
	return nil
}
