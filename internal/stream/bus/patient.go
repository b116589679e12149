package bus

import (
	"context"
	"errors"
	"fmt"
	"slices"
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
var errUnsettled = errors.New("no leader vouches for the answer")

// unsettled reports whether a retry in a cluster may have another result.
func unsettled(err error) bool {
	switch codeOf(err) {
	case codeNoLeader, codeNotLeader, codeStreamOffline, codeWrongLastSequenceBusy, codeSameIDBusy, codeBatchIncomplete, codeBatchesBusy:
		return true
	}
	return noResponders(err) || slices.ContainsFunc([]error{
		errUnsettled, errDirect, ErrNoQuorum, context.DeadlineExceeded, context.Canceled,
		nats.ErrTimeout, nats.ErrReconnectBufExceeded, nats.ErrConnectionReconnecting, nats.ErrDisconnected,
	}, func(target error) bool { return errors.Is(err, target) })
}

// noResponders reports whether a request found no subscriber.
func noResponders(err error) bool {
	return errors.Is(err, nats.ErrNoResponders) || errors.Is(err, jetstream.ErrNoStreamResponse)
}

// retryUntilSettled repeats try until the outcome is settled or ctx ends, immediately when the stream has a new leader.
// try must be idempotent. Timeouts and pauses grow with the elapsed time, so that retries do not keep slow servers
// overloaded.
func (b *Bus) retryUntilSettled(ctx context.Context, stream string, try func(context.Context) error) error {
	began, limit := time.Now(), attemptTimeout
	for failed := false; ; failed = true {
		term := b.term(stream)
		during, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(term, cancel)
		if b.peerUser { // its link may be slow
			limit = max(time.Since(began), requestTimeout)
		}
		bounded, done := context.WithTimeout(during, limit)
		err := try(bounded)
		again := err != nil && unsettled(err)
		if again && bounded.Err() == nil {
			wait.Sleep(during, min(max(time.Since(began)/2, pauseMin), pauseMax))
		}
		done()
		stop()
		cancel()
		if !again {
			return err
		}
		limit = min(max(time.Since(began)/2, attemptTimeout), requestTimeout)
		if term.Err() != nil {
			wait.Sleep(ctx, electedDelay)
			began, limit = time.Now(), electedAttemptTimeout
		}
		switch {
		case ctx.Err() == nil:
		case !failed && errors.Is(ctx.Err(), context.Canceled):
			return ctx.Err()
		default:
			return fmt.Errorf("%w: %w", ErrNoQuorum, ctx.Err())
		}
	}
}

// retryBounded is retryUntilSettled for at most [quorumTimeout], unless ctx has a deadline.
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

// awaitState is [Bus.State] for a reader.
func (b *Bus) awaitState(ctx context.Context, stream string) (state State, err error) {
	err = retryWithoutQuorum(ctx, func() error {
		state, err = b.State(ctx, stream)
		return err
	})
	return state, err
}

// fromCurrentLeader reports whether a stream's state comes from a leader that a majority follows. A member without a
// leader replies too, as does a follower while its group is new, and a leader that is cut off claims to lead for up to
// 20 s.
func fromCurrentLeader(info *jetstream.StreamInfo) bool {
	group := info.Cluster
	if group == nil {
		return true
	}
	inContact := 1
	for _, other := range group.Replicas { // all but the server that replies
		if other.Name == group.Leader {
			return false
		}
		if other.Active > 0 && other.Active < contactTimeout { // zero: never
			inContact++
		}
	}
	return group.Leader != "" && 2*inContact > min(info.Config.Replicas, len(group.Replicas)+1)
}
