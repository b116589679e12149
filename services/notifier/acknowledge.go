package notifier

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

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
