package bus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/wait"
)

const (
	// quorumTimeout is how long a request without a deadline is retried in a cluster: longer than an election takes with
	// NATS' default timers.
	quorumTimeout = 12 * time.Second
	// attemptTimeout is the initial wait for a reply. A change of leader drops requests.
	attemptTimeout = time.Second
	// A leader is announced shortly before it listens, so the first attempt at it comes after electedDelay, and gets only
	// electedAttemptTimeout.
	electedDelay          = 10 * time.Millisecond
	electedAttemptTimeout = 300 * time.Millisecond
	// The pause after a failed attempt lies between these two.
	pauseMin = 2 * time.Millisecond
	pauseMax = 500 * time.Millisecond
	// contactTimeout is how recently a leader must have had contact with a majority to be trusted: more than its heartbeat
	// interval, and less than the others' election timeout.
	contactTimeout = 1400 * time.Millisecond
)

// errUnsettled is a reply that proves nothing: it comes from a server that may not be the leader, or concerns a message
// that a majority may never hold.
var errUnsettled = errors.New("the reply does not come from a current leader")

// errDenied is a reply that a stream lacks a message, although its state counts that message. Either a replaced leader
// has answered, or the message was removed just now, or the leader cannot read it.
var errDenied = errors.New("the stream denies a message that it counts")

// unsettled reports whether an error leaves the outcome of a request to a cluster open, so that a retry may have
// another result. Examples are a timeout, a lost connection and a stream without a leader.
func unsettled(err error) bool {
	switch codeOf(err) {
	case codeNoLeader, codeNotLeader, codeStreamOffline, codeWrongLastSequenceBusy, codeSameIDBusy, codeBatchIncomplete, codeBatchesBusy:
		return true
	}
	transient := []error{
		errUnsettled, errDenied, errDirect, ErrNoQuorum, context.DeadlineExceeded, context.Canceled,
		nats.ErrTimeout, nats.ErrReconnectBufExceeded, nats.ErrConnectionReconnecting, nats.ErrDisconnected,
	}
	return noResponders(err) || slices.ContainsFunc(transient, func(target error) bool { return errors.Is(err, target) })
}

// noResponders reports whether a request found no subscriber.
func noResponders(err error) bool {
	return errors.Is(err, nats.ErrNoResponders) || errors.Is(err, jetstream.ErrNoStreamResponse)
}

// retryUntilSettled repeats try, a request about a stream in a cluster, until it succeeds or fails with an error that a
// retry cannot change. If ctx ends first, the error is [ErrNoQuorum], unless ctx was cancelled during the first
// attempt. try must be idempotent.
//
// When the stream gets a new leader, the next attempt comes at once. Otherwise timeouts and pauses grow with the
// elapsed time, so that retries do not keep slow servers overloaded.
func (b *Bus) retryUntilSettled(ctx context.Context, stream string, try func(context.Context) error) error {
	began := time.Now()
	timeout := attemptTimeout
	for failedBefore := false; ; failedBefore = true {
		// A new leader ends both the attempt and the pause after it.
		term := b.term(stream)
		duringTerm, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(term, cancel)
		if b.peerUser { // the server is at another site, and the link may be slow
			timeout = max(time.Since(began), requestTimeout)
		}
		attempt, endAttempt := context.WithTimeout(duringTerm, timeout)
		err := try(attempt)

		var again bool
		switch {
		case err == nil:
			b.elections.known.confirm(stream)
		case unsettled(err):
			again = true
		case errors.Is(err, jetstream.ErrStreamNotFound):
			again = b.elections.known.doubt(stream, time.Now()) // a server with a new store may be wrong about that
		}
		if again && attempt.Err() == nil {
			pause := min(max(time.Since(began)/2, pauseMin), pauseMax)
			wait.Sleep(duringTerm, pause)
		}
		endAttempt()
		stop()
		cancel()
		if !again {
			return err
		}

		timeout = min(max(time.Since(began)/2, attemptTimeout), requestTimeout)
		if term.Err() != nil { // the stream may have a new leader
			wait.Sleep(ctx, electedDelay)
			began = time.Now()
			timeout = electedAttemptTimeout
		}
		if ctx.Err() == nil {
			continue
		}
		if !failedBefore && errors.Is(ctx.Err(), context.Canceled) {
			return ctx.Err()
		}
		return fmt.Errorf("%w: %w", ErrNoQuorum, ctx.Err())
	}
}

// retryBounded repeats try until it has a definite outcome, as retryUntilSettled does. If ctx has no deadline, it gives
// up after [quorumTimeout].
func (b *Bus) retryBounded(ctx context.Context, stream string, try func(context.Context) error) error {
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, quorumTimeout)
		defer cancel()
	}
	return b.retryUntilSettled(ctx, stream, try)
}

// retryWithoutQuorum repeats f for as long as it returns [ErrNoQuorum]. It is for readers, which wait indefinitely.
func retryWithoutQuorum(ctx context.Context, f func() error) error {
	for {
		if err := f(); !errors.Is(err, ErrNoQuorum) || ctx.Err() != nil {
			return err
		}
	}
}

// awaitState is [Bus.State], but waits indefinitely for a quorum.
func (b *Bus) awaitState(ctx context.Context, stream string) (state State, err error) {
	err = retryWithoutQuorum(ctx, func() error {
		state, err = b.State(ctx, stream)
		return err
	})
	return state, err
}

// fromCurrentLeader reports whether a stream's info comes from a leader that has recently had contact with a majority
// of the stream's servers. It is true for a stream outside a cluster.
//
// Other servers reply too, and their info may be stale: a member of a group without a leader, a follower in a group
// that is new, and a leader that is cut off, which claims to lead for up to 20 s.
func fromCurrentLeader(info *jetstream.StreamInfo) bool {
	group := info.Cluster
	if group == nil {
		return true
	}
	inContact := 1
	for _, other := range group.Replicas { // all but the server that replies
		if other.Name == group.Leader { // so a follower has replied
			return false
		}
		if other.Active > 0 && other.Active < contactTimeout { // zero: never
			inContact++
		}
	}
	members := min(info.Config.Replicas, len(group.Replicas)+1)
	return group.Leader != "" && 2*inContact > members
}

// A JetStream request without responders is resent every responderDelay, for responderTimeout. A server whose users
// change briefly disconnects the account from JetStream.
const (
	responderTimeout = 2 * time.Second
	responderDelay   = 10 * time.Millisecond
)

// retried sends a JetStream request, resends it if necessary, and returns its answer.
//
// On a single server the request is resent only if no subscriber received it, which is safe because such a request
// changed nothing. In a cluster the request is resent until there is a definite reply, so it must be idempotent. A new
// leader of stream makes the next attempt come at once; stream may be empty.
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

// Stream looks up a stream, with retries. In a cluster it accepts only a reply from a leader that is in contact with a
// majority, so that the stream's cached info is current.
func (r retryingJS) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	clustered := r.bus.clustered()
	s, err := retried(ctx, r.bus, name, func(ctx context.Context) (jetstream.Stream, error) {
		s, err := r.JetStream.Stream(ctx, name)
		if err == nil && clustered && !fromCurrentLeader(s.CachedInfo()) {
			return nil, errUnsettled
		}
		return s, err
	})
	if err != nil {
		return nil, err
	}
	if !clustered && s.CachedInfo().Config.Replicas > 1 {
		// Only this reply shows that the site is a cluster, so ask again with the check of the leader.
		r.bus.knownClustered.Store(true)
		return r.Stream(ctx, name)
	}
	// Remember the stream, so that a later "not found" is doubted unless its deletion was announced. A user from another
	// site receives no such announcements.
	if clustered && !r.bus.peerUser {
		r.bus.elections.known.add(name)
	}
	// Get messages through the API. A direct get is answered by any replica, with an empty message if there is none, and
	// cannot be granted to any user (package grants).
	s.CachedInfo().Config.AllowDirect = false
	return retryingStream{s, r.bus, name}, nil
}

// CreateStream implements [jetstream.JetStream]. If the stream cannot be placed because a server counts as offline, it
// retries for as long as that server may just have returned.
func (r retryingJS) CreateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	create := func(ctx context.Context) (jetstream.Stream, error) { return r.JetStream.CreateStream(ctx, cfg) }
	for began := time.Now(); ; {
		// Given the stream's name, retried would resend at the stream's first election, which comes just before the reply.
		s, err := retried(ctx, r.bus, "", create)
		offline := codeOf(err) == codeNoPlacement && strings.Contains(err.Error(), "peer offline")
		if !offline || !r.bus.mayBeRejoining(ctx, time.Since(began)) || !wait.Sleep(ctx, rejoinInterval) {
			return s, err
		}
	}
}

// UpdateStream implements [jetstream.JetStream].
func (r retryingJS) UpdateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	s, err := retried(ctx, r.bus, cfg.Name, func(ctx context.Context) (jetstream.Stream, error) {
		return r.JetStream.UpdateStream(ctx, cfg)
	})
	if err != nil {
		return nil, err
	}
	return retryingStream{s, r.bus, cfg.Name}, nil
}

// OrderedConsumer implements [jetstream.JetStream].
func (r retryingJS) OrderedConsumer(ctx context.Context, stream string, cfg jetstream.OrderedConsumerConfig) (jetstream.Consumer, error) {
	return retried(ctx, r.bus, stream, func(ctx context.Context) (jetstream.Consumer, error) {
		return r.JetStream.OrderedConsumer(ctx, stream, cfg)
	})
}

// CreateOrUpdateConsumer implements [jetstream.JetStream].
func (r retryingJS) CreateOrUpdateConsumer(
	ctx context.Context, stream string, cfg jetstream.ConsumerConfig,
) (jetstream.Consumer, error) {
	return retried(ctx, r.bus, stream, func(ctx context.Context) (jetstream.Consumer, error) {
		return r.JetStream.CreateOrUpdateConsumer(ctx, stream, cfg)
	})
}

// retryingStream wraps a stream so that each request of a bus is [retried].
type retryingStream struct {
	jetstream.Stream
	bus  *Bus
	name string
}

// GetMsg returns the message at a sequence, with retries. A message is the same on every server that has it, so any
// server's copy is accepted. But a server that lags may wrongly reply "not found". So in a cluster, GetMsg then waits
// until the stream has a current leader, and asks once more.
func (r retryingStream) GetMsg(ctx context.Context, seq uint64, opts ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	get := func(ctx context.Context) (*jetstream.RawStreamMsg, error) { return r.Stream.GetMsg(ctx, seq, opts...) }
	m, err := retried(ctx, r.bus, r.name, get)
	if !errors.Is(err, jetstream.ErrMsgNotFound) || !r.bus.clustered() {
		return m, err
	}
	if _, err := r.bus.js.Stream(ctx, r.name); err != nil {
		return nil, err
	}
	return retried(ctx, r.bus, r.name, get)
}

// GetLastMsgForSubject returns the last message of a subject, with retries. The answer is at least as recent as the
// stream's cached info.
func (r retryingStream) GetLastMsgForSubject(ctx context.Context, subject string) (*jetstream.RawStreamMsg, error) {
	return retried(ctx, r.bus, r.name, func(ctx context.Context) (*jetstream.RawStreamMsg, error) {
		return r.Stream.GetLastMsgForSubject(ctx, subject)
	})
}

// Purge drops messages of the stream, with retries. In a cluster a retry may come much later. If the stream has been
// recreated meanwhile, the same sequences would name other messages, so each attempt first checks that the stream is
// still the same.
func (r retryingStream) Purge(ctx context.Context, opts ...jetstream.StreamPurgeOpt) error {
	return r.bus.retry(ctx, r.name, func(ctx context.Context) error {
		if r.bus.clustered() {
			if _, err := r.bus.checkSameStream(ctx, readSpec{stream: r.name, created: r.CachedInfo().Created}); err != nil {
				return err
			}
		}
		return r.Stream.Purge(ctx, opts...)
	})
}
