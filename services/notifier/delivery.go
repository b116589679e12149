package notifier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// errBadReply marks a node's reply that does not match the request.
var errBadReply = errors.New("the reply does not match this request")

// emitRejected publishes a lifecycle event that a node's reply to the request r was rejected. n counts the rejected
// replies to that request. To avoid a flood, the event is published only if n is a power of two. The event is only
// informational, so a failure to publish it is merely logged.
func (s *Service) emitRejected(ctx context.Context, r Request, n uint, why error) {
	if bits.OnesCount(n) > 1 {
		return
	}
	requested, name := requestOf(r.Fact)
	_, err := s.bus.Publish(ctx, events.StreamLifecycle, &events.LifecycleNoted{
		Directory: requested.Directory, Pool: name.Pool, Path: name.Path, Node: requested.Node, What: events.AcknowledgementRejected,
		Detail: shorten(fmt.Sprintf("operation %q, answer %d: %v", requested.Operation, n, why)), At: events.InstantOf(time.Now()),
	})
	if err != nil && ctx.Err() == nil {
		s.log.Warn("event for a rejected reply not published", "operation", requested.Operation, "error", err)
	}
}

// takeSeats returns the seats that have a new acquire or release request, and no goroutine yet that delivers their
// requests. It marks them as having one, so the caller must start those goroutines.
func (s *Service) takeSeats() []events.SeatID {
	s.mu.Lock()
	defer s.mu.Unlock()
	var need []events.SeatID
	for seat := range s.fresh {
		_, busy := s.delivering[seat]
		if _, waits := s.state.Next(seat); waits && !busy {
			s.delivering[seat] = true
			need = append(need, seat)
		}
	}
	clear(s.fresh)
	slices.SortFunc(need, compareSeats)
	return need
}

// nextOrFinish returns the oldest unacknowledged request of a seat, or false if there is none. In that case the seat's
// goroutine must end, and nextOrFinish notes that under the same lock. So a new request is always either seen by the
// old goroutine, or gets a new one.
func (s *Service) nextOrFinish(seat events.SeatID) (Request, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.metrics.waiting.Set(float64(s.state.waitingDirectories()))
	r, ok := s.state.Next(seat)
	if !ok {
		delete(s.delivering, seat)
	}
	return r, ok
}

// deliver sends an acquire or release request to a node, again and again, and returns the node's reply as the
// acknowledgement to publish. The request is addressed to one incarnation, which is one run of the node's service. If
// that incarnation is gone, deliver returns a refusal in the node's name. It returns nil if ctx ends.
func (s *Service) deliver(ctx context.Context, r Request) events.Fact {
	a := r.Assignment
	log := s.log.With("directory", a.Directory, "operation", a.Operation, "node", a.Node)
	body, err := events.Marshal(r.Fact)
	if err != nil {
		return refusal(r, fault.New(fault.Internal, "%w", err))
	}
	var rejected uint
	for attempt := 1; ctx.Err() == nil; attempt++ {
		gone, err := s.isGone(ctx, a)
		if gone {
			log.Warn("request given up", "reason", "its instance is gone")
			return refusal(r, fault.New(fault.Fenced, "%s of node %s (incarnation %s) is gone",
				a.Service(), a.Node, a.Incarnation))
		}
		if err == nil {
			var ack events.Fact
			if ack, err = s.request(ctx, r, body); err == nil {
				return ack
			}
		}
		if ctx.Err() != nil {
			break
		}
		if errors.Is(err, errBadReply) {
			rejected++
			s.emitRejected(ctx, r, rejected, err)
		}
		s.metrics.retries.Inc()
		log.Debug("request not answered", "attempt", attempt, "error", err)
		s.pauseWhileAlive(ctx, a, s.retryDelay(attempt))
	}
	return nil
}

// isGone reports whether the incarnation (one run of a node's service) that an assignment names is not alive, according
// to the stream INSTANCES. This notifier's state may lag and not know a new incarnation yet. So isGone reads the stream
// to its end before it reports an unknown incarnation as gone.
func (s *Service) isGone(ctx context.Context, a events.Assignment) (bool, error) {
	lookup := func() (alive, former bool) {
		s.mu.Lock()
		defer s.mu.Unlock()
		instance := s.state.Instances[Key{a.Node, a.Service()}]
		return s.state.Alive(a), instance.isFormer(a.Incarnation)
	}
	if alive, former := lookup(); alive || former {
		return !alive, nil
	}
	ctx, cancel := s.logRequestContext(ctx)
	defer cancel()
	if err := s.fold.CatchUp(ctx, events.StreamInstances); err != nil {
		return false, err
	}
	alive, _ := lookup()
	return !alive, nil
}

// awaitGone returns when an incarnation is no longer alive, or ctx ends. Thousands of goroutines may wait here, so only
// INSTANCES wakes them.
func (s *Service) awaitGone(ctx context.Context, a events.Assignment) {
	_ = s.fold.Await(ctx, events.StreamInstances, func() bool { return !s.state.Alive(a) })
}

// request sends the encoded request, body, to its node once, and returns the node's validated reply. It stops waiting
// early if the addressed run of the node's service is recorded as gone.
func (s *Service) request(ctx context.Context, r Request, body []byte) (events.Fact, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.Delivery)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		s.awaitGone(ctx, r.Assignment)
		cancel()
	}()
	defer func() {
		cancel()
		<-watched
	}()

	s.metrics.sent.Inc()
	subject := events.ControlSubject(r.Assignment.Node, r.Assignment.Service())
	m, err := s.bus.Conn().RequestWithContext(ctx, subject, body)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", subject, err)
	}
	return s.parseReply(r, m.Data)
}

// parseReply decodes a node's reply to the request r, stamps it with the time, and bounds the length of its texts. It
// rejects a reply that does not repeat the request's assignment exactly. Such a reply can come from another incarnation
// (run) of the node's service, which may still be subscribed under the same name, and which puts its own incarnation
// into the reply.
func (s *Service) parseReply(r Request, body []byte) (events.Fact, error) {
	fact, err := events.Unmarshal(body)
	if err != nil {
		s.metrics.malformed.Inc()
		return nil, fmt.Errorf("%w: %w", errBadReply, err)
	}
	now := events.InstantOf(time.Now())
	var matches bool
	switch f := fact.(type) {
	case *events.AcquireAcknowledged:
		_, requested := r.Fact.(*events.AcquireRequested)
		matches = requested && f.Assignment == r.Assignment
		f.At = now
		f.Message = shorten(f.Message)
		f.Diagnosis = unlessTooLong(f.Diagnosis)
	case *events.ReleaseAcknowledged:
		_, requested := r.Fact.(*events.ReleaseRequested)
		matches = requested && f.Assignment == r.Assignment
		f.At = now
		f.Message = shorten(f.Message)
		f.Diagnosis = unlessTooLong(f.Diagnosis)
	}
	if !matches {
		s.metrics.malformed.Inc()
		return nil, fmt.Errorf("%w: a %s that is not for this request", errBadReply, fact.Kind())
	}
	return fact, nil
}

// unlessTooLong drops a diagnosis that is too long, because a part of one cannot be read.
func unlessTooLong(diagnosis string) string {
	if len(diagnosis) > diagnosisBytesMax {
		return ""
	}
	return diagnosis
}

func shorten(s string) string {
	return strings.ToValidUTF8(s[:min(len(s), messageBytesMax)], "")
}

// These bound what a failure adds to a control stream.
const (
	messageBytesMax   = 1 << 10
	diagnosisBytesMax = 4 << 10
)

// refusal returns a failed acknowledgement that the notifier gives on a node's behalf.
func refusal(r Request, err *fault.Error) events.Fact {
	now := events.InstantOf(time.Now())
	if _, release := r.Fact.(*events.ReleaseRequested); release {
		return &events.ReleaseAcknowledged{Assignment: r.Assignment, Code: string(err.Code), Message: err.Error(), At: now}
	}
	return &events.AcquireAcknowledged{Assignment: r.Assignment, Code: string(err.Code), Message: err.Error(), At: now}
}

// pauseWhileAlive sleeps for d, but returns early if the incarnation that the assignment names is gone, or ctx ends.
func (s *Service) pauseWhileAlive(ctx context.Context, a events.Assignment, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	s.awaitGone(ctx, a)
}

// dispatch starts a goroutine for each seat with requests, and waits for all of them when ctx ends.
func (s *Service) dispatch(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		for _, seat := range s.takeSeats() {
			running.Go(func() { s.deliverSeat(ctx, seat) })
		}
		if !wait.Receive(ctx, s.work) {
			return nil
		}
	}
}

// deliverSeat delivers a seat's requests, oldest first, until none is left.
func (s *Service) deliverSeat(ctx context.Context, seat events.SeatID) {
	for {
		r, ok := s.nextOrFinish(seat)
		if !ok || ctx.Err() != nil {
			return
		}
		ack := s.deliver(ctx, r)
		if ack == nil {
			continue // ctx ended
		}
		s.acknowledge(ctx, r, ack)
	}
}

// retryDelay returns the delay after the n-th attempt, counted from 1.
func retryDelay(n int) time.Duration {
	return wait.Delay(retryFirst, retryMax, n-1)
}

const retryFirst = 250 * time.Millisecond

const (
	// acknowledgementsMax limits how many acknowledgements are stored in one batch.
	acknowledgementsMax = 128
	// With a replicated log, each node has a notifier and all of them receive each reply. The notifier at the replying
	// node gets a headStart, so that they do not race for the conditional append. A notifier waits batchDelay between
	// batches, so that policy can write to the same stream.
	headStart  = 300 * time.Millisecond
	batchDelay = 20 * time.Millisecond
)

// pendingAck is an acknowledgement that is not in the log yet.
type pendingAck struct {
	ack    events.Fact
	due    bool          // this notifier should store it now
	stored chan struct{} // closed when the state includes it, from any notifier
}

// acknowledge queues ack, the reply to the request r, to be stored in the stream NOTIFICATIONS, unless the stream
// already has a reply to r. It returns once this notifier has read such a reply back from the stream, or when ctx ends.
func (s *Service) acknowledge(ctx context.Context, r Request, ack events.Fact) {
	a := &pendingAck{ack: ack, stored: make(chan struct{})}
	s.mu.Lock()
	if !s.state.IsWaiting(r.Assignment) {
		s.mu.Unlock()
		return
	}
	s.pendingAcks[r.Assignment] = a
	var delay time.Duration
	if s.replicated() && r.Assignment.Node != s.node.Name && s.state.Alive(r.Assignment) {
		delay = headStart // the notifier at the replying node has the same reply, and should store it first
	}
	s.mu.Unlock()

	markDue := time.AfterFunc(delay, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		a.due = true
		wait.Wake(s.due)
	})
	defer markDue.Stop()
	wait.Receive(ctx, a.stored)
}

// onAckStored unblocks the goroutine that delivered an assignment. It runs under the lock.
func (s *Service) onAckStored(assignment events.Assignment) {
	if a := s.pendingAcks[assignment]; a != nil {
		close(a.stored)
		delete(s.pendingAcks, assignment)
	}
}

// storeAcks publishes the due acknowledgements in batches until ctx ends.
func (s *Service) storeAcks(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; {
		count, err := s.storeBatch(ctx)
		switch {
		case err != nil && ctx.Err() == nil:
			failures++
			s.log.Warn("acknowledgements not published", "count", count, "error", err)
			wait.Sleep(ctx, s.retryDelay(failures))
			continue
		case count == 0:
			wait.Receive(ctx, s.due)
		case s.replicated():
			wait.Sleep(ctx, batchDelay)
		}
		failures = 0
	}
}

// storeBatch tries once to append a batch of the nodes' acknowledgements to the stream NOTIFICATIONS, and returns how
// many the batch had. The append is conditional, and fails if another writer has appended first. That is not an error:
// the acknowledgements that the stream still lacks stay queued for the next batch.
func (s *Service) storeBatch(ctx context.Context) (count int, err error) {
	ctx, cancel := s.logRequestContext(ctx)
	defer cancel()
	var refused error
	err = s.fold.CommitAll(ctx, func() ([]bus.Batch, error) {
		var acks []events.Fact // at most one for each seat, so their order does not matter
		for _, a := range s.pendingAcks {
			if a.due && len(acks) < acknowledgementsMax {
				acks = append(acks, a.ack)
			}
		}
		count = len(acks)
		if count == 0 {
			return nil, nil
		}
		done := func(_ int, err error) { refused = err }
		return []bus.Batch{{Stream: events.StreamNotifications, Facts: acks, Done: done}}, nil
	})
	if errors.Is(refused, bus.ErrOvertaken) {
		refused = nil
	}
	return count, cmp.Or(err, refused)
}

func (s *Service) replicated() bool { return s.bus.Replicas() > 1 }

// logRequestContext returns the context for one request to the control streams. It has a timeout only if they are
// replicated.
func (s *Service) logRequestContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.replicated() {
		return context.WithTimeout(ctx, s.timeouts.LogRequest)
	}
	return context.WithCancel(ctx)
}

// retryDelay returns the delay after the n-th failed attempt to deliver a request or to store acknowledgements. If the
// control streams are replicated, the delay stays short, because a take-over may depend on the retry.
func (s *Service) retryDelay(n int) time.Duration {
	if s.replicated() {
		n = min(n, 2)
	}
	return retryDelay(n)
}
