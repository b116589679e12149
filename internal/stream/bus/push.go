package bus

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A peer user reads through a push consumer, because it may not pull (package grants explains why). Each message is
// delivered once, to the current subscriber. A lost message shows as a gap in the consumer sequence, and is read again.
const (
	// heartbeatInterval is how often the server reports that there is nothing new. After three missed heartbeats the
	// delivery has ended, or the link is slow. The server's next reply follows all that it has sent, and so shows which.
	heartbeatInterval = 2 * time.Second
	heartbeatsLost    = 3
	// windowInitial is how much the server sends before the first flow control reply, and windowMax the most that it is
	// allowed. The server doubles its window with each reply, to far more than a slow link carries before the server drops
	// the connection. So a delivery ends when windowMax is used up, and another begins.
	windowInitial = 2 << 20
	windowMax     = 4 << 20
)

// Headers of the server's control messages.
const (
	statusHeader       = "Status"
	statusControl      = "100"
	lastConsumerHeader = "Nats-Last-Consumer"
	stalledHeader      = "Nats-Consumer-Stalled"
)

// errWindowUsed ends a delivery whose window is used up and whose messages have all arrived.
var errWindowUsed = errors.New("the delivery has used up its window")

// errMissed ends a delivery that has lost messages.
var errMissed = errors.New("a part of what was delivered did not arrive")

// incoming is a reader's source of messages.
type incoming interface {
	// next waits for the next message, until ctx ends.
	next(ctx context.Context) (delivered, error)
	// awaitInFlight waits, on a link that may be slow, until all messages sent so far have arrived, and reports whether
	// any are waiting to be read.
	awaitInFlight(ctx context.Context) (bool, error)
}

// delivered is a message with its stream sequence.
type delivered struct {
	sequence uint64
	subject  string
	data     []byte
}

// pulled reads from a pull consumer.
type pulled struct{ it jetstream.MessagesContext }

func (p pulled) next(ctx context.Context) (delivered, error) {
	msg, err := p.it.Next(jetstream.NextContext(ctx))
	if err != nil {
		return delivered{}, err
	}
	meta, err := msg.Metadata()
	if err != nil {
		return delivered{}, err
	}
	return delivered{meta.Sequence.Stream, msg.Subject(), msg.Data()}, nil
}

func (pulled) awaitInFlight(context.Context) (bool, error) { return false, nil }

// subscription is where a delivery arrives.
type subscription interface {
	NextMsgWithContext(ctx context.Context) (*nats.Msg, error)
	Pending() (messages, bytes int, err error)
}

// pushed reads from a push consumer. The server sends more when the reader answers its flow control requests.
type pushed struct {
	nc   *nats.Conn
	sub  subscription
	to   string // the subscription's subject
	seen uint64 // the consumer sequence of the last message
	// window is how many bytes the server may send after the last flow control reply, received how many of them have
	// arrived, and ahead how far window may grow.
	window, received, ahead int
	lastSeen                time.Time // when anything last arrived
}

func newPushed(nc *nats.Conn, sub subscription, to string, ahead int) *pushed {
	return &pushed{nc: nc, sub: sub, to: to, window: windowInitial, ahead: ahead, lastSeen: time.Now()}
}

// next waits for the next message of the push consumer, and handles the server's heartbeats and flow control requests
// on the way. It returns errMissed if a message was lost, and errWindowUsed if the server will send no more on this
// consumer. In both cases the caller must start a new consumer.
func (p *pushed) next(ctx context.Context) (delivered, error) {
	for {
		if p.received > p.window {
			return delivered{}, errWindowUsed // nothing more comes
		}
		msg, err := p.wait(ctx)
		if err != nil {
			return delivered{}, err
		}
		status := msg.Header.Get(statusHeader)
		if status == statusControl {
			if err := p.control(msg); err != nil {
				return delivered{}, err
			}
			continue
		}
		if status != "" {
			return delivered{}, fmt.Errorf("delivery ended with status %s", status)
		}

		meta, err := msg.Metadata()
		if err != nil {
			return delivered{}, err
		}
		if meta.Sequence.Consumer != p.seen+1 {
			return delivered{}, errMissed
		}
		p.seen++
		p.received += len(p.to) + msg.Size() - len(msg.Subject) // as the server counts
		return delivered{meta.Sequence.Stream, msg.Subject, msg.Data}, nil
	}
}

// wait returns the next message or control message, or errMissed if the heartbeats stop and nothing is in flight.
func (p *pushed) wait(ctx context.Context) (*nats.Msg, error) {
	for {
		bounded, cancel := context.WithDeadline(ctx, p.lastSeen.Add(heartbeatsLost*heartbeatInterval))
		msg, err := p.sub.NextMsgWithContext(bounded)
		silent := err != nil && ctx.Err() == nil && bounded.Err() != nil
		cancel()
		if err == nil {
			p.lastSeen = time.Now()
		}
		if !silent {
			return msg, err
		}
		if more, err := p.awaitInFlight(ctx); err != nil || !more {
			return nil, errors.Join(errMissed, err)
		}
	}
}

// awaitInFlight waits until all that the server has sent so far has arrived, and reports whether any message is waiting
// to be read. It makes a round trip to the server, whose reply arrives after the earlier messages. On a dead link it
// returns only when the connection is closed or ctx ends.
func (p *pushed) awaitInFlight(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Hour) // nats.go requires a deadline
	defer cancel()
	if err := p.nc.FlushWithContext(ctx); err != nil {
		return false, err
	}
	waiting, _, err := p.sub.Pending()
	if waiting > 0 {
		p.lastSeen = time.Now()
	}
	return waiting > 0, err
}

// control handles a flow control request or a heartbeat of the push consumer.
//
// Each reply to a flow control request makes the server double its window, the number of bytes that it sends
// unanswered. A large window would overload a slow link, so control stops replying before the window exceeds p.ahead.
// For a heartbeat, control returns errMissed if a message that the server has sent did not arrive, and errWindowUsed if
// the server is stalled waiting for a reply.
func (p *pushed) control(msg *nats.Msg) error {
	if msg.Reply != "" { // a flow control request
		if p.window*2 > p.ahead {
			return nil
		}
		p.window *= 2
		p.received = 0
		return p.nc.Publish(msg.Reply, nil)
	}
	lastSent, err := strconv.ParseUint(msg.Header.Get(lastConsumerHeader), 10, 64)
	if err == nil && lastSent != p.seen {
		return errMissed
	}
	if msg.Header.Get(stalledHeader) != "" {
		return errWindowUsed
	}
	return nil
}

// deliveryConfig describes a push consumer that sends each message once to the given subject, beginning at the given
// sequence.
func deliveryConfig(to string, from uint64) jetstream.ConsumerConfig {
	return jetstream.ConsumerConfig{
		DeliverPolicy:     jetstream.DeliverByStartSequencePolicy,
		OptStartSeq:       from,
		AckPolicy:         jetstream.AckNonePolicy,
		MaxDeliver:        1,
		MemoryStorage:     true,
		Replicas:          1,
		DeliverSubject:    to,
		FlowControl:       true,
		IdleHeartbeat:     heartbeatInterval,
		InactiveThreshold: consumerRetention,
	}
}

// deliver starts a push consumer at a sequence; stop ends it.
func (b *Bus) deliver(ctx context.Context, stream string, from uint64) (in incoming, stop func(), err error) {
	sub, err := b.nc.SubscribeSync(b.nc.NewInbox())
	if err != nil {
		return nil, nil, err
	}
	// The subscription needs no limits of its own (-1), because flow control bounds the bytes in flight.
	if err := sub.SetPendingLimits(-1, -1); err != nil {
		return nil, nil, errors.Join(err, sub.Unsubscribe())
	}
	cons, err := retried(ctx, b, stream, func(ctx context.Context) (jetstream.PushConsumer, error) {
		return b.js.CreatePushConsumer(ctx, stream, deliveryConfig(sub.Subject, from))
	})
	if err != nil {
		return nil, nil, errors.Join(err, sub.Unsubscribe())
	}
	return newPushed(b.nc, sub, sub.Subject, windowMax), func() {
		_ = sub.Unsubscribe() // the connection may have ended
		b.deleteConsumer(ctx, stream, cons.CachedInfo())
	}, nil
}

// startReader starts reading a stream at the sequence from; stop ends the reader. In a cluster the reader follows the
// stream's leader. A user from another site gets a push consumer, because it is not allowed to pull. Any other user
// gets a pull consumer.
func (b *Bus) startReader(ctx context.Context, r readSpec, from uint64) (in incoming, stop func(), err error) {
	if b.clustered() {
		in, err := b.roam(ctx, r, "", from)
		if err != nil {
			return nil, nil, err
		}
		return in, in.stop, nil
	}
	if b.peerUser {
		return b.deliver(ctx, r.stream, from)
	}
	it, _, stop, err := b.consume(ctx, r.stream, r.ahead, jetstream.OrderedConsumerConfig{
		DeliverPolicy:    jetstream.DeliverByStartSequencePolicy,
		OptStartSeq:      from,
		MaxResetAttempts: 1,
	})
	if err != nil {
		return nil, nil, err
	}
	return pulled{it}, stop, nil
}
