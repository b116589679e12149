package dashboard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

const (
	// pollInterval is the minimum delay between polls of the site. The delay is also at least watchedFactor times as long
	// as the last poll took while a browser shows the page, and unwatchedFactor times otherwise.
	pollInterval    = 2 * time.Second
	watchedFactor   = 20
	unwatchedFactor = 5000
	// pollIntervalMax bounds the age of the first page that a browser gets.
	pollIntervalMax = 15 * time.Minute
	// pollTimeout bounds one poll.
	pollTimeout = 10 * time.Second
	// retryDelay is the delay before a stream is read again.
	retryDelay = time.Second
	// eventPollDelay is how soon after a lifecycle event the site is polled again.
	eventPollDelay = 200 * time.Millisecond
)

// Deps are the dependencies of the service.
type Deps struct {
	Bus  *bus.Bus
	Node site.Node
	Log  *slog.Logger
	// Version is the program's version, for display.
	Version string
	// URL is where the page is served, or empty. The service reports it on request.
	URL string
}

// Service maintains and serves the page.
type Service struct {
	deps      Deps
	renderer  *renderer
	streams   chan struct{} // a slot for each streaming browser
	ended     chan struct{} // closed when Run returns
	eventSeen chan struct{} // signals a lifecycle event: poll soon
	visited   chan struct{} // signals a page load: poll sooner
	fold      *bus.Fold

	mu    sync.Mutex // protects state; never held during I/O
	state *State
}

// New returns a service that shows nothing before Run.
func New(d Deps) (*Service, error) {
	r, err := newRenderer()
	if err != nil {
		return nil, err
	}
	s := &Service{
		deps: d, renderer: r, streams: make(chan struct{}, streamsMax), ended: make(chan struct{}), eventSeen: make(chan struct{}, 1), visited: make(chan struct{}, 1),
		state: NewState(time.Now()),
	}
	// Unreadable messages are skipped, because nothing depends on the page.
	s.fold = bus.NewFold(d.Bus, &s.mu, bus.FoldConfig{Recovery: bus.Skip, Pause: retryDelay, Quiet: true, Log: d.Log})
	return s, nil
}

// Run updates the page until ctx ends, which is not an error.
//
//	poll: policy and hosts, periodically ────────┐
//	LIFECYCLE ─► follow ─────────────────────────┼─► State ─► changed ─► streams
//	INSTANCES ─► follow ─────────────────────────┘
func (s *Service) Run(ctx context.Context) error {
	defer close(s.ended)
	where := rpc.On(api.Dashboard, func(context.Context, api.Nothing) (api.DashboardAddress, error) {
		return api.DashboardAddress{Node: s.deps.Node.Name, URL: s.deps.URL}, nil
	})
	stop, err := rpc.Serve(ctx, s.deps.Bus.Conn(), s.deps.Log, where)
	if err != nil {
		return fmt.Errorf("dashboard: %w", err)
	}
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { s.pollLoop(ctx); return nil })
	g.Go(func() error {
		return s.fold.Follow(ctx,
			bus.Source{Stream: events.StreamLifecycle, Tail: eventsMax, Evolve: s.applyEvent},
			bus.Source{Stream: events.StreamInstances, Evolve: func(_ uint64, fact events.Fact) { s.state.ApplyInstance(fact) }})
	})
	return g.Wait()
}

func (s *Service) pollLoop(ctx context.Context) {
	for ctx.Err() == nil {
		start := time.Now()
		s.poll(ctx)
		s.awaitNextPoll(ctx, time.Since(start))
	}
}

// pollDelay returns the delay after a poll of the given duration. A duration above pollTimeout means that this process
// was paused, and is capped.
func pollDelay(took time.Duration, watched bool) time.Duration {
	factor := time.Duration(unwatchedFactor)
	if watched {
		factor = watchedFactor
	}
	return min(max(pollInterval, factor*min(took, pollTimeout)), pollIntervalMax)
}

// awaitNextPoll waits until the next poll is due. A page load shortens the wait, and so does a lifecycle event at a
// small site.
func (s *Service) awaitNextPoll(ctx context.Context, took time.Duration) {
	ended := time.Now()
	due := ended.Add(pollDelay(took, len(s.streams) > 0))
	t := time.NewTimer(time.Until(due))
	defer t.Stop()
	sooner := func(at time.Time) {
		if at.Before(due) {
			due = at
			t.Reset(time.Until(due))
		}
	}
	for {
		select {
		case <-t.C:
			return
		case <-s.visited:
			sooner(ended.Add(pollDelay(took, true)))
		case <-s.eventSeen:
			if pollDelay(took, true) <= pollInterval { // a large site is not polled for every event
				sooner(time.Now().Add(eventPollDelay))
			}
		case <-ctx.Done():
			return
		}
	}
}

// poll queries the site once, and updates the state.
func (s *Service) poll(ctx context.Context) {
	pollCtx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	snapshot, err := s.fetchSnapshot(pollCtx)
	if ctx.Err() != nil {
		return
	}
	s.change(func(state *State) {
		if err != nil {
			state.ApplyFailure(time.Now(), failureText(err))
			return
		}
		state.ApplySnapshot(snapshot)
	})
}

func (s *Service) fetchSnapshot(ctx context.Context) (Snapshot, error) {
	nc := s.deps.Bus.Conn()
	if !nc.IsConnected() {
		return Snapshot{}, errNotConnected
	}
	survey, err := overview.FetchSurvey(ctx, nc, true)
	if err != nil {
		return Snapshot{}, err
	}
	return Snapshot{At: survey.At, Map: survey.Map, Details: survey.Details, Lines: survey.Rows, Reports: survey.Reports, URL: s.deps.Node.URL}, nil
}

var errNotConnected = errors.New("there is no connection to NATS")

// failureText explains to a reader why a poll failed.
func failureText(err error) string {
	switch {
	case rpc.IsNoResponder(err):
		return "no policy service answers"
	case errors.Is(err, errNotConnected):
		return errNotConnected.Error()
	}
	return err.Error()
}

// applyEvent applies a fact of LIFECYCLE. It runs under the lock.
func (s *Service) applyEvent(_ uint64, fact events.Fact) {
	if f, ok := fact.(*events.LifecycleNoted); ok {
		s.state.ApplyEvent(*f)
		select {
		case s.eventSeen <- struct{}{}:
		default: // already signalled
		}
	}
}

// change modifies the state and wakes the streams.
func (s *Service) change(f func(*State)) { s.fold.Update(func() { f(s.state) }) }

// currentPage builds the page from the current state.
func (s *Service) currentPage(q Query) Page {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.state.Page(q, time.Now())
	p.Node, p.Version = s.deps.Node.Name, s.deps.Version
	if p.Site == "" {
		p.Site = s.deps.Node.Site.Name
	}
	p.Assets = s.renderer.version
	return p
}
