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
	// lookAge is how often the site is asked; lookShare is how much of the time that may take while
	// somebody looks at the page, and unseenShare while nobody does.
	lookAge     = 2 * time.Second
	lookShare   = 20
	unseenShare = 5000
	// unseenAgeMax bounds how old the page is that a browser gets first.
	unseenAgeMax = 15 * time.Minute
	// lookTime bounds one look.
	lookTime = 10 * time.Second
	// retryWait is the pause before a stream is read again.
	retryWait = time.Second
	// hurryAge is how soon after a turn the site is asked again.
	hurryAge = 200 * time.Millisecond
)

// Deps is what the service needs.
type Deps struct {
	Bus  *bus.Bus
	Node site.Node
	Log  *slog.Logger
	// Version is the program's, for people.
	Version string
	// URL is where the page is served, for those who look for it elsewhere; empty: nowhere.
	URL string
}

// Service keeps the page.
type Service struct {
	deps     Deps
	renderer *renderer
	streams  chan struct{} // a slot for each browser that follows
	ended    chan struct{} // closed when Run returns
	hurry    chan struct{} // something happened: look again soon
	seen     chan struct{} // a browser has come: look sooner
	fold     *bus.Fold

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
		deps: d, renderer: r, streams: make(chan struct{}, streamsMax), ended: make(chan struct{}), hurry: make(chan struct{}, 1), seen: make(chan struct{}, 1),
		state: NewState(time.Now()),
	}
	// What cannot be read is passed over: nothing depends on the page.
	s.fold = bus.NewFold(d.Bus, &s.mu, bus.FoldConfig{Recovery: bus.Skip, Pause: retryWait, Quiet: true, Log: d.Log})
	return s, nil
}

// Run keeps the page up to date until ctx ends, which is no error.
//
//	look: policy and holders, now and then      ─┐
//	LIFECYCLE ─► follow ─────────────────────────┼─► State ─► changed ─► streams
//	INSTANCES ─► follow ─────────────────────────┘
func (s *Service) Run(ctx context.Context) error {
	defer close(s.ended)
	where := rpc.On(api.Dashboard, func(context.Context, api.Nothing) (api.DashboardPlace, error) {
		return api.DashboardPlace{Node: s.deps.Node.Name, URL: s.deps.URL}, nil
	})
	stop, err := rpc.Serve(ctx, s.deps.Bus.Conn(), s.deps.Log, where)
	if err != nil {
		return fmt.Errorf("dashboard: %w", err)
	}
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { s.keepLooking(ctx); return nil })
	g.Go(func() error {
		return s.fold.Follow(ctx,
			bus.Source{Stream: events.StreamLifecycle, Tail: turnsMax, Evolve: s.noted},
			bus.Source{Stream: events.StreamInstances, Evolve: func(_ uint64, fact events.Fact) { s.state.Instance(fact) }})
	})
	return g.Wait()
}

func (s *Service) keepLooking(ctx context.Context) {
	for ctx.Err() == nil {
		start := time.Now()
		s.look(ctx)
		s.pause(ctx, time.Since(start))
	}
}

// restAfter returns how long the site is left in peace after a look that took so long. One that
// took longer than a look may was this process standing still.
func restAfter(took time.Duration, seen bool) time.Duration {
	share := time.Duration(unseenShare)
	if seen {
		share = lookShare
	}
	return min(max(lookAge, share*min(took, lookTime)), unseenAgeMax)
}

// pause waits until the site may be asked again after a look that took so long: sooner if somebody
// loads the page or follows it, and soon if something happens at a small site.
func (s *Service) pause(ctx context.Context, took time.Duration) {
	ended := time.Now()
	due := ended.Add(restAfter(took, len(s.streams) > 0))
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
		case <-s.seen:
			sooner(ended.Add(restAfter(took, true)))
		case <-s.hurry:
			if restAfter(took, true) <= lookAge { // a large site is not asked for each of its turns
				sooner(time.Now().Add(hurryAge))
			}
		case <-ctx.Done():
			return
		}
	}
}

// look asks the site once.
func (s *Service) look(ctx context.Context) {
	within, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	snapshot, err := s.ask(within)
	if ctx.Err() != nil {
		return
	}
	s.change(func(state *State) {
		if err != nil {
			state.Unanswered(time.Now(), why(err))
			return
		}
		state.Heard(snapshot)
	})
}

func (s *Service) ask(ctx context.Context) (Snapshot, error) {
	nc := s.deps.Bus.Conn()
	if !nc.IsConnected() {
		return Snapshot{}, errNotConnected
	}
	m, err := overview.AskMap(ctx, nc)
	if err != nil {
		return Snapshot{}, err
	}
	reports := overview.AskHolders(ctx, nc, m.Site.Instances, false)
	contacts, _ := rpc.Call[api.Contacts](ctx, nc, api.PeerContacts, api.Nothing{}) // policy of the first release has none
	return Snapshot{At: time.Now(), Map: m, Contacts: contacts, Lines: reports.Lines(m.Directories), Reports: reports, URL: s.deps.Node.URL}, nil
}

var errNotConnected = errors.New("there is no connection to NATS")

// why says for people why the site could not be asked.
func why(err error) string {
	switch {
	case rpc.Nobody(err):
		return "no policy service answers"
	case errors.Is(err, errNotConnected):
		return errNotConnected.Error()
	}
	return err.Error()
}

// noted takes a fact of LIFECYCLE. It runs under the lock.
func (s *Service) noted(_ uint64, fact events.Fact) {
	if f, ok := fact.(*events.LifecycleNoted); ok {
		s.state.Noted(*f)
		select {
		case s.hurry <- struct{}{}:
		default: // it looks soon anyway
		}
	}
}

// change changes the state and wakes those who show it.
func (s *Service) change(f func(*State)) { s.fold.Update(func() { f(s.state) }) }

// current makes the page as it is now.
func (s *Service) current(q Query) Page {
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
