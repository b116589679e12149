package bus

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"tidemark/events"
)

// roamingRetention is how long a leader keeps a consumer without a subscriber. No request can delete a direct consumer.
const roamingRetention = 5 * time.Second

// errElected ends a delivery when its stream has another leader.
var errElected = errors.New("the stream has a new leader")

// roaming is a reader in a cluster. The stream's leader delivers to it, and it moves to the new leader after each
// election.
//
// An ordinary consumer would be placed on any server, even a dead one, by the meta leader, which may be dead too, and
// at the cost of a synced entry on all servers. So this is a direct consumer, as NATS uses for its own mirrors: it
// exists only on the stream's leader.
type roaming struct {
	bus    *Bus
	spec   readSpec
	filter string // empty: every message
	from   uint64 // the next sequence; zero: the newest message of each subject
	// pending is how many of the messages that the stream held at the start of the delivery have not arrived.
	pending  uint64
	delivery *pushed // nil: none is open
	inbox    *inbox
	elected  *nats.Subscription // only for a peer user
}

// roam starts a reader in a cluster, which moves to the stream's new leader after each election. It waits until the
// stream has a leader. An empty filter selects all subjects. from is the first sequence to read; zero starts with the
// newest message of each subject. The caller must stop the reader.
func (b *Bus) roam(ctx context.Context, stream readSpec, filter string, from uint64) (r *roaming, err error) {
	r = &roaming{bus: b, spec: stream, filter: filter, from: from}
	if b.peerUser {
		if r.elected, err = b.nc.Subscribe(events.ElectedSubject(stream.stream), b.elections.onAdvisory); err != nil {
			return nil, err
		}
	}
	if err := r.open(ctx); err != nil {
		r.stop()
		return nil, err
	}
	return r, nil
}

func (r *roaming) stop() {
	r.close()
	if r.elected != nil {
		_ = r.elected.Unsubscribe() // the connection may have ended
	}
}

func (r *roaming) close() {
	if r.inbox != nil {
		r.inbox.close()
	}
	r.delivery = nil
	r.inbox = nil
}

// open creates a consumer on the stream's current leader, which delivers the messages from r.from on, and abandons any
// previous consumer. It retries until there is a leader or ctx ends. It returns [ErrNotFound] if the stream was deleted
// or recreated.
func (r *roaming) open(ctx context.Context) error {
	b, name := r.bus, r.spec.stream
	return b.retryUntilSettled(ctx, name, func(ctx context.Context) error {
		r.close()
		term := b.term(name)
		info, err := b.checkSameStream(ctx, r.spec)
		if err != nil {
			return err
		}
		r.spec.created = info.Created
		// The consumer is created before the subscription. It delivers nothing without a subscriber, so the reply to its
		// creation does not queue after messages.
		to := b.nc.NewInbox()
		if r.pending, err = r.createConsumer(ctx, to); err != nil {
			return err
		}
		if r.inbox, err = listen(b.nc, to, term.Done()); err != nil {
			return err
		}
		if r.from == 0 && r.pending == 0 { // no subject has a message, so a later delivery begins after the stream's current end
			r.from = info.State.LastSeq + 1
		}
		// The bytes in flight are bounded, because they delay the pings between the cluster's servers. A reader at another
		// site (peerUser) always gets the largest bound.
		ahead := min(cmp.Or(r.spec.ahead, b.pullBytes), windowMax)
		if b.peerUser {
			ahead = windowMax
		}
		r.delivery = newPushed(b.nc, r.inbox, to, ahead)
		return nil
	})
}

// createConsumer asks the stream's leader for a push consumer that delivers to the subject to, and returns how many
// messages are waiting for it. The consumer is a "direct" one, which exists only on the leader. The client library does
// not support that kind, so the request is built by hand.
func (r *roaming) createConsumer(ctx context.Context, to string) (pending uint64, err error) {
	type direct struct {
		jetstream.ConsumerConfig
		Direct bool `json:"direct"`
	}
	cfg := direct{ConsumerConfig: deliveryConfig(to, r.from), Direct: true}
	cfg.Name = nuid.Next()
	cfg.FilterSubject = r.filter
	cfg.InactiveThreshold = roamingRetention
	if r.from == 0 {
		cfg.DeliverPolicy = jetstream.DeliverLastPerSubjectPolicy
	}
	request, err := json.Marshal(map[string]any{"stream_name": r.spec.stream, "config": cfg})
	if err != nil {
		return 0, err
	}

	subject := jetstream.DefaultAPIPrefix + "CONSUMER.CREATE." + r.spec.stream + "." + cfg.Name
	reply, err := r.bus.nc.RequestWithContext(ctx, subject, request)
	if err != nil {
		return 0, err
	}
	var answer struct {
		Error   *jetstream.APIError `json:"error"`
		Pending uint64              `json:"num_pending"`
	}
	if err := json.Unmarshal(reply.Data, &answer); err != nil {
		return 0, fmt.Errorf("answer %q: %w", reply.Data, err)
	}
	if answer.Error != nil {
		return 0, answer.Error
	}
	return answer.Pending, nil
}

// step tries once to read the next message, and ok reports whether m is that message. If ok is false without an error,
// the caller should call step again: step has either replaced a consumer that failed, or skipped a message before
// r.from, the next sequence that the reader wants.
func (r *roaming) step(ctx context.Context) (m delivered, ok bool, err error) {
	if r.delivery == nil {
		return m, false, r.open(ctx)
	}
	m, err = r.delivery.next(ctx)
	switch {
	case err == nil:
		r.pending -= min(r.pending, 1)
		if m.sequence < r.from { // asked to start beyond the stream's end, the server starts at the end
			return m, false, nil
		}
		r.from = m.sequence + 1
		return m, true, nil
	case ctx.Err() != nil:
		return m, false, ctx.Err()
	}
	r.bus.log.Debug("restarting a delivery", "stream", r.spec.stream, "from", r.from, "cause", err)
	return m, false, r.open(ctx)
}

// next implements [incoming].
func (r *roaming) next(ctx context.Context) (delivered, error) {
	for {
		if m, ok, err := r.step(ctx); ok || err != nil {
			return m, err
		}
	}
}

// awaitInFlight implements [incoming].
func (r *roaming) awaitInFlight(ctx context.Context) (bool, error) {
	if r.delivery == nil {
		return false, nil
	}
	return r.delivery.awaitInFlight(ctx)
}

// watchRoaming implements [Bus.Watch] in a cluster. It calls f with the newest message of each subject that matches
// filter, and then with every new message, until ctx ends or f fails. It calls caughtUp once, when f has seen the
// messages that were there at the start.
func (b *Bus) watchRoaming(ctx context.Context, stream, filter string, caughtUp func(), f func(delivered) error) error {
	r, err := b.roam(ctx, readSpec{stream: stream}, filter, 0)
	if err != nil {
		return fmt.Errorf("watch %s: %w", filter, streamError(err))
	}
	defer r.stop()
	for catchingUp := true; ; {
		if catchingUp && r.pending == 0 {
			catchingUp = false
			caughtUp()
		}
		switch m, ok, err := r.step(ctx); {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			return fmt.Errorf("watch %s: %w", filter, streamError(err))
		case ok:
			if err := f(m); err != nil {
				return err
			}
		}
	}
}

// inbox receives a delivery until its leader's term ends. A synchronous subscription would not notice that, and
// allocates half a megabyte for each of thousands of readers.
type inbox struct {
	*nats.Subscription
	messages  chan *nats.Msg
	termEnded <-chan struct{}
	closed    chan struct{}
}

// listen subscribes to the subject to which a push consumer delivers. The returned inbox stops receiving when termEnded
// is closed, which means that the stream may have a new leader. The caller must close the inbox.
func listen(nc *nats.Conn, subject string, termEnded <-chan struct{}) (*inbox, error) {
	in := &inbox{messages: make(chan *nats.Msg), termEnded: termEnded, closed: make(chan struct{})}
	sub, err := nc.Subscribe(subject, func(m *nats.Msg) {
		select {
		case in.messages <- m:
		case <-in.closed:
		}
	})
	if err != nil {
		return nil, err
	}
	in.Subscription = sub
	sub.SetClosedHandler(func(string) { close(in.messages) })
	// -1 lifts the subscription's limits. The consumer's flow control already bounds the bytes in flight.
	if err := sub.SetPendingLimits(-1, -1); err != nil {
		in.close()
		return nil, err
	}
	return in, nil
}

// NextMsgWithContext implements [subscription].
func (in *inbox) NextMsgWithContext(ctx context.Context) (*nats.Msg, error) {
	select {
	case m, open := <-in.messages:
		if !open {
			return nil, nats.ErrBadSubscription
		}
		return m, nil
	case <-in.termEnded:
		return nil, errElected
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (in *inbox) close() {
	close(in.closed)
	_ = in.Unsubscribe() // the connection may have ended
}
