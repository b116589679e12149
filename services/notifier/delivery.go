package notifier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// errAnswer is an answer of a node that is none to what it was asked.
var errAnswer = errors.New("the answer is not one to this request")

// noteRejected tells listeners of an answer that was passed over: of the first one to a
// request, the second, the fourth and so on. Nothing depends on it.
func (s *Service) noteRejected(ctx context.Context, r Request, n uint, why error) {
	if bits.OnesCount(n) > 1 {
		return
	}
	asked, name := askedOf(r.Fact)
	_, err := s.bus.Publish(ctx, events.StreamLifecycle, &events.LifecycleNoted{
		Directory: asked.Directory, Pool: name.Pool, Path: name.Path, Node: asked.Node, What: events.AcknowledgementRejected,
		Detail: shorten(fmt.Sprintf("operation %q, answer %d: %v", asked.Operation, n, why)), At: events.InstantOf(time.Now()),
	})
	if err != nil && ctx.Err() == nil {
		s.log.Warn("rejected answer not noted", "operation", asked.Operation, "error", err)
	}
}

// needCourier returns the seats that have something to deliver and nobody who does.
func (s *Service) needCourier() []events.SeatID {
	s.mu.Lock()
	defer s.mu.Unlock()
	var need []events.SeatID
	for seat := range s.fresh {
		_, busy := s.couriers[seat]
		if _, waits := s.state.Next(seat); waits && !busy {
			s.couriers[seat] = courier{}
			need = append(need, seat)
		}
	}
	clear(s.fresh)
	slices.SortFunc(need, compareSeats)
	return need
}

// nextFor returns what a courier delivers next. The courier ends with false: under the
// same lock it is struck off, so that no request falls between two couriers.
func (s *Service) nextFor(seat events.SeatID) (Request, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.metrics.waiting.Set(float64(s.state.waitingDirectories()))
	r, ok := s.state.Next(seat)
	if !ok {
		delete(s.couriers, seat)
	}
	return r, ok
}

// deliver sends a request until the node answers or its incarnation is gone, and returns
// the acknowledgement to publish; nil when ctx ended.
func (s *Service) deliver(ctx context.Context, r Request) events.Fact {
	a := r.Assignment
	log := s.log.With("directory", a.Directory, "operation", a.Operation, "node", a.Node)
	body, err := events.Marshal(r.Fact)
	if err != nil {
		return refusal(r, fault.New(fault.Internal, "%w", err))
	}
	var rejected uint
	for attempt := 1; ctx.Err() == nil; attempt++ {
		gone, err := s.gone(ctx, a)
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
		if errors.Is(err, errAnswer) {
			rejected++
			s.noteRejected(ctx, r, rejected, err)
		}
		s.metrics.retries.Inc()
		log.Debug("request not answered", "attempt", attempt, "error", err)
		s.pauseWhileAlive(ctx, a, s.retryAfter(attempt))
	}
	return nil
}

// gone asks the log whether an incarnation lives no more. The state may lag behind the
// log, so one that it has not seen yet is looked for by catching up.
func (s *Service) gone(ctx context.Context, a events.Assignment) (bool, error) {
	standing := func() (alive, former bool) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.state.Alive(a), s.state.Instances[Key{a.Node, a.Service()}].gone(a.Incarnation)
	}
	if alive, former := standing(); alive || former {
		return !alive, nil
	}
	ctx, cancel := s.asking(ctx)
	defer cancel()
	if err := s.fold.CatchUp(ctx, events.StreamInstances); err != nil {
		return false, err
	}
	alive, _ := standing()
	return !alive, nil
}

// awaitGone returns when an incarnation lives no more, or ctx has ended. Thousands may wait for that, so
// only INSTANCES wakes them.
func (s *Service) awaitGone(ctx context.Context, a events.Assignment) {
	_ = s.fold.Await(ctx, events.StreamInstances, func() bool { return !s.state.Alive(a) })
}

// request makes one attempt, which ends early when the instance is found gone.
func (s *Service) request(ctx context.Context, r Request, body []byte) (events.Fact, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.Delivery)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		s.awaitGone(ctx, r.Assignment)
		cancel()
	}()
	defer func() { cancel(); <-watched }()

	s.metrics.sent.Inc()
	subject := events.ControlSubject(r.Assignment.Node, r.Assignment.Service())
	m, err := s.bus.Conn().RequestWithContext(ctx, subject, body)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", subject, err)
	}
	return s.answer(r, m.Data)
}

// answer checks a node's answer. One that does not repeat the request's assignment is as
// good as none: the agent of another incarnation, which may still listen under the same
// name, answers with its own.
func (s *Service) answer(r Request, body []byte) (events.Fact, error) {
	fact, err := events.Unmarshal(body)
	if err != nil {
		s.metrics.malformed.Inc()
		return nil, fmt.Errorf("%w: %w", errAnswer, err)
	}
	now := events.InstantOf(time.Now())
	var matches bool
	switch f := fact.(type) {
	case *events.AcquireAcknowledged:
		_, asked := r.Fact.(*events.AcquireRequested)
		matches = asked && f.Assignment == r.Assignment
		f.At, f.Message = now, shorten(f.Message)
	case *events.ReleaseAcknowledged:
		_, asked := r.Fact.(*events.ReleaseRequested)
		matches = asked && f.Assignment == r.Assignment
		f.At, f.Message = now, shorten(f.Message)
	}
	if !matches {
		s.metrics.malformed.Inc()
		return nil, fmt.Errorf("%w: a %s that is not for this request", errAnswer, fact.Kind())
	}
	return fact, nil
}

func shorten(s string) string {
	if len(s) > messageBytesMax {
		return s[:messageBytesMax]
	}
	return s
}

const messageBytesMax = 1 << 10

// refusal is the acknowledgement that the notifier gives in a node's place.
func refusal(r Request, err *fault.Error) events.Fact {
	now := events.InstantOf(time.Now())
	if _, release := r.Fact.(*events.ReleaseRequested); release {
		return &events.ReleaseAcknowledged{Assignment: r.Assignment, Code: string(err.Code), Message: err.Message, At: now}
	}
	return &events.AcquireAcknowledged{Assignment: r.Assignment, Code: string(err.Code), Message: err.Message, At: now}
}

func (s *Service) pauseWhileAlive(ctx context.Context, a events.Assignment, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	s.awaitGone(ctx, a)
}

// dispatch starts a courier for each seat that needs one, and waits for all of them
// at the end.
func (s *Service) dispatch(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		for _, seat := range s.needCourier() {
			running.Go(func() { s.courier(ctx, seat) })
		}
		select {
		case <-s.work:
		case <-ctx.Done():
			return nil
		}
	}
}

// courier delivers what waits for a seat, oldest first, until nothing does.
func (s *Service) courier(ctx context.Context, seat events.SeatID) {
	for {
		r, ok := s.nextFor(seat)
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

// retryAfter is the pause after the n-th attempt (from 1) to deliver a request.
func retryAfter(n int) time.Duration {
	return min(retryFirst<<min(n-1, 10), retryMax)
}

const retryFirst = 250 * time.Millisecond

const (
	// acknowledgementsMax are stored together.
	acknowledgementsMax = 128
	// On a replicated log each node has a notifier, and all of them get each answer. The one at the node that answered
	// has a headStart, so that they do not overtake each other; and it rests between batches, so that policy, which
	// writes to the same stream, gets its turn.
	headStart = 300 * time.Millisecond
	batchRest = 20 * time.Millisecond
)

// answered is an acknowledgement that the log lacks.
type answered struct {
	ack    events.Fact
	due    bool          // this notifier is to store it
	stored chan struct{} // closed when the state has one, whoever stored it
}

// acknowledge has an acknowledgement published unless the log has one; it returns when the
// state knows it, or ctx ended.
func (s *Service) acknowledge(ctx context.Context, r Request, ack events.Fact) {
	a := &answered{ack: ack, stored: make(chan struct{})}
	s.mu.Lock()
	if !s.state.Waits(r.Assignment) {
		s.mu.Unlock()
		return
	}
	s.answers[r.Assignment] = a
	var wait time.Duration
	if s.replicated() && r.Assignment.Node != s.node.Name && s.state.Alive(r.Assignment) {
		wait = headStart
	}
	s.mu.Unlock()
	defer time.AfterFunc(wait, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		a.due = true
		wake(s.due)
	}).Stop()
	select {
	case <-a.stored:
	case <-ctx.Done():
	}
}

// acknowledged lets the courier of an assignment go on. It runs under the lock.
func (s *Service) acknowledged(assignment events.Assignment) {
	if a := s.answers[assignment]; a != nil {
		close(a.stored)
		delete(s.answers, assignment)
	}
}

// storeAnswers publishes the acknowledgements that are due, many at a time, until ctx ends.
func (s *Service) storeAnswers(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; {
		count, err := s.storeBatch(ctx)
		switch {
		case err != nil && ctx.Err() == nil:
			failures++
			s.log.Warn("acknowledgements not published", "count", count, "error", err)
			wait.Sleep(ctx, s.retryAfter(failures))
			continue
		case count == 0:
			select {
			case <-s.due:
			case <-ctx.Done():
			}
		case s.replicated():
			wait.Sleep(ctx, batchRest)
		}
		failures = 0
	}
}

// storeBatch makes one attempt, and returns with how many acknowledgements. To be overtaken is no error.
func (s *Service) storeBatch(ctx context.Context) (count int, err error) {
	ctx, cancel := s.asking(ctx)
	defer cancel()
	var refused error
	err = s.fold.CommitAll(ctx, func() ([]bus.Batch, error) {
		var acks []events.Fact // a seat has one at most, so their order is free
		for _, a := range s.answers {
			if a.due && len(acks) < acknowledgementsMax {
				acks = append(acks, a.ack)
			}
		}
		if count = len(acks); count == 0 {
			return nil, nil
		}
		return []bus.Batch{{Stream: events.StreamNotifications, Facts: acks, Done: func(_ int, err error) { refused = err }}}, nil
	})
	if errors.Is(refused, bus.ErrOvertaken) {
		refused = nil
	}
	return count, cmp.Or(err, refused)
}

func (s *Service) replicated() bool { return s.bus.Replicas() > 1 }

// asking returns the context of one attempt at the log.
func (s *Service) asking(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.replicated() {
		return context.WithTimeout(ctx, s.timeouts.LogRequest)
	}
	return context.WithCancel(ctx)
}

// retryAfter is the pause after the n-th attempt. It stays short where a take-over may wait behind it.
func (s *Service) retryAfter(n int) time.Duration {
	if s.replicated() {
		n = min(n, 2)
	}
	return retryAfter(n)
}
