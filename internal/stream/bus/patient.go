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
	// patience is how long a cluster is asked for a caller without a deadline: longer than an election takes
	// with the timers that NATS is delivered with.
	patience = 12 * time.Second
	// tryTime is how long an answer is waited for at first. A change of leader swallows requests.
	tryTime = time.Second
	// A leader is announced a moment before it listens, so the first try at it comes after electedWait, and is
	// given only electedTryTime.
	electedWait    = 10 * time.Millisecond
	electedTryTime = 300 * time.Millisecond
	// A try that failed is followed by a pause between these two.
	pauseMin = 2 * time.Millisecond
	pauseMax = 500 * time.Millisecond
	// heardWithin is how lately a leader must have heard of a majority to be believed: more than lies between
	// its heartbeats, and less than the others wait before they elect another.
	heardWithin = 1400 * time.Millisecond
)

// errUnsettled is an answer that proves nothing: a server gave it that may not be the leader, or it is about a message
// that a majority may never hold.
var errUnsettled = errors.New("no leader vouches for the answer")

// unsettled reports whether a cluster may answer otherwise when it is asked again.
func unsettled(err error) bool {
	switch codeOf(err) {
	case codeNoLeader, codeNotLeader, codeStreamOffline, codeWrongLastSequenceBusy, codeSameIDBusy, codeBatchIncomplete, codeBatchesBusy:
		return true
	}
	return unheard(err) || slices.ContainsFunc([]error{
		errUnsettled, errDirect, ErrNoQuorum, context.DeadlineExceeded, context.Canceled,
		nats.ErrTimeout, nats.ErrReconnectBufExceeded, nats.ErrConnectionReconnecting, nats.ErrDisconnected,
	}, func(target error) bool { return errors.Is(err, target) })
}

// unheard reports whether nobody listens where a request was sent.
func unheard(err error) bool {
	return errors.Is(err, nats.ErrNoResponders) || errors.Is(err, jetstream.ErrNoStreamResponse)
}

// insist tries until the outcome is settled or ctx ends, and at once when the stream has a new leader. try must
// bear being repeated. Tries get more time and longer pauses as it goes on, so that servers which are only slow
// are not kept so.
func (c *cluster) insist(ctx context.Context, stream string, try func(context.Context) error) error {
	began, limit := time.Now(), tryTime
	for failed := false; ; failed = true {
		term := c.term(stream)
		during, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(term, cancel)
		if c.bus.guest { // its link may be slow
			limit = max(time.Since(began), requestTime)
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
		limit = min(max(time.Since(began)/2, tryTime), requestTime)
		if term.Err() != nil {
			wait.Sleep(ctx, electedWait)
			began, limit = time.Now(), electedTryTime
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

// patiently is insist for at most [patience], unless ctx has a deadline.
func (c *cluster) patiently(ctx context.Context, stream string, try func(context.Context) error) error {
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, patience)
		defer cancel()
	}
	return c.insist(ctx, stream, try)
}

// outlast calls f until it fails for another reason than that there is no quorum: for readers, which wait for as
// long as it takes.
func outlast(ctx context.Context, f func() error) error {
	for {
		if err := f(); !errors.Is(err, ErrNoQuorum) || ctx.Err() != nil {
			return err
		}
	}
}

// awaitState is [Bus.State] for a reader.
func (c *cluster) awaitState(ctx context.Context, stream string) (state State, err error) {
	err = outlast(ctx, func() error {
		state, err = c.bus.State(ctx, stream)
		return err
	})
	return state, err
}

// vouched reports whether a stream's state comes from a leader that a majority follows. A member without a leader
// answers too, a follower does while its group is new, and a leader that is cut off calls itself one for up to 20 s.
func vouched(info *jetstream.StreamInfo) bool {
	group := info.Cluster
	if group == nil {
		return true
	}
	heard := 1
	for _, other := range group.Replicas { // all but the one that answers
		if other.Name == group.Leader {
			return false
		}
		if other.Active > 0 && other.Active < heardWithin { // zero: never
			heard++
		}
	}
	return group.Leader != "" && 2*heard > min(info.Config.Replicas, len(group.Replicas)+1)
}
