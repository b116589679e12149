package dashboard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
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
	// A poll is taken to cost the site at most pollBaseCost, and directoryCost for each directory. Any further time is
	// spent waiting for a node that does not answer, which must not make the page slow to show its return.
	pollBaseCost  = 5 * time.Millisecond
	directoryCost = 200 * time.Microsecond

	// Measuring the space reads the size of every file. It is repeated after usageFactor times as long as it took, but
	// not within usageInterval, and only after pollIntervalMax while no page is loaded.
	usageInterval = 10 * time.Second
	usageFactor   = 200
	usageTimeout  = 30 * time.Second

	// detailsWorkers fetch the details of directories. After a fetch each pauses for as long as it took, and at least
	// for detailsPause.
	detailsWorkers = 2
	detailsPause   = 100 * time.Millisecond
	detailsTimeout = pollTimeout
	// detailsWait is how long a page waits for fresh details before it shows the old ones.
	detailsWait = time.Second
)

// Deps are the dependencies of the service.
type Deps struct {
	// FindPlans returns [Snapshot].PlanFile for the plans that the site has drilled. It may be nil.
	FindPlans func([]api.PlanDrills) func(scope string) string
	Bus       *bus.Bus
	Node      site.Node
	Log       *slog.Logger
	// Version is the program's version, for display.
	Version string
	// URL is where the page is served, or empty. The service reports it on request.
	URL string
}

// Service maintains and serves the page.
type Service struct {
	deps      Deps
	renderer  *renderer
	streams   chan struct{}       // a slot for each streaming browser
	ended     chan struct{}       // closed when Run returns
	eventSeen chan struct{}       // signals a lifecycle event: poll soon
	visited   chan struct{}       // signals a page load: poll sooner
	wanted    chan detailsRequest // has room for every pending fetch
	fold      *bus.Fold

	mu    sync.Mutex // protects what follows; never held during I/O
	state *State
	shown time.Time // when a page was last built
}

// New returns a service that shows nothing before Run.
func New(d Deps) (*Service, error) {
	r, err := newRenderer()
	if err != nil {
		return nil, err
	}
	s := &Service{
		deps:      d,
		renderer:  r,
		streams:   make(chan struct{}, streamsMax),
		ended:     make(chan struct{}),
		eventSeen: make(chan struct{}, 1),
		visited:   make(chan struct{}, 1),
		wanted:    make(chan detailsRequest, detailsMax),
		state:     NewState(time.Now()),
	}
	if s.state.day, err = loadDay(d.Node.Data); err != nil {
		d.Log.Warn("the graphs start empty, because their file cannot be read", "file", trendsFile, "error", err)
	}
	// Unreadable messages are skipped, because nothing depends on the page.
	s.fold = bus.NewFold(d.Bus, &s.mu, bus.FoldConfig{Recovery: bus.Skip, Pause: retryDelay, Quiet: true, Log: d.Log})
	return s, nil
}

// Run updates the page until ctx ends, which is not an error.
//
//	poll: policy and hosts, periodically ────────┐
//	usage: all hosts, rarely ────────────────────┤
//	listings: the peers, through policy ─────────┤
//	Record: the monitor's assessments ───────────┤
//	details: a directory's host, on demand ──────┼─► State ─► changed ─► streams
//	LIFECYCLE ─► follow ─────────────────────────┘
func (s *Service) Run(ctx context.Context) error {
	defer close(s.ended)
	where := api.Dashboard.Handle(func(context.Context, api.Nothing) (api.DashboardAddress, error) {
		return api.DashboardAddress{Node: s.deps.Node.Name, URL: s.deps.URL}, nil
	})
	stop, err := rpc.Serve(ctx, s.deps.Bus.Conn(), s.deps.Log, where)
	if err != nil {
		return fmt.Errorf("dashboard: %w", err)
	}
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { s.pollLoop(ctx); return nil })
	g.Go(func() error { s.usageLoop(ctx); return nil })
	g.Go(func() error { s.listingLoop(ctx); return nil })
	g.Go(func() error { s.saveLoop(ctx); return nil })
	for range detailsWorkers {
		g.Go(func() error { s.detailsLoop(ctx); return nil })
	}
	g.Go(func() error {
		return s.fold.Follow(ctx, bus.Source{Stream: events.StreamLifecycle, Tail: eventsMax, Evolve: s.applyEvent})
	})
	return g.Wait()
}

func (s *Service) pollLoop(ctx context.Context) {
	for ctx.Err() == nil {
		start := time.Now()
		directories := s.poll(ctx)
		s.awaitNextPoll(ctx, pollCost(time.Since(start), directories))
	}
}

// pollCost returns how much of a poll's duration was work for the site.
func pollCost(took time.Duration, directories int) time.Duration {
	return min(took, pollBaseCost+time.Duration(directories)*directoryCost)
}

// pollDelay returns how long to wait after a poll of the site. took is the duration of that poll. The delay is a
// multiple of it, so that polling costs the site only a small share of its time. The delay is much shorter if watched
// is set, which means that a browser shows a page. A duration above pollTimeout means that this process was paused, and
// is capped.
func pollDelay(took time.Duration, watched bool) time.Duration {
	factor := time.Duration(unwatchedFactor)
	if watched {
		factor = watchedFactor
	}
	delay := factor * min(took, pollTimeout)
	return min(max(pollInterval, delay), pollIntervalMax)
}

// awaitNextPoll waits until the next poll of the site is due. took is how much time the last poll cost the site. A page
// load shortens the wait. So does a lifecycle event, if the site is small enough for polls to be cheap.
func (s *Service) awaitNextPoll(ctx context.Context, took time.Duration) {
	ended := time.Now()
	watched := len(s.streams) > 0
	due := ended.Add(pollDelay(took, watched))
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

// poll queries the site once, and updates the state. It returns how many directories are known.
func (s *Service) poll(ctx context.Context) (directories int) {
	pollCtx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	survey := overview.Survey{}
	err := errNotConnected
	if nc := s.deps.Bus.Conn(); nc.IsConnected() {
		survey, err = overview.FetchSurvey(pollCtx, nc, true)
	}
	if ctx.Err() != nil {
		return 0
	}

	snapshot := Snapshot{Survey: survey, URL: s.deps.Node.URL}
	if s.deps.FindPlans != nil {
		snapshot.PlanFile = s.deps.FindPlans(survey.Map.Site.Drills)
	}
	s.change(func(state *State) {
		if err != nil {
			state.ApplyFailure(time.Now(), failureText(err))
		} else {
			state.ApplySnapshot(snapshot)
		}
		directories = len(state.rows)
	})
	return directories
}

// usageLoop periodically measures how much disk space the site uses, until ctx ends. It measures more often while pages
// are being shown, and not at all while the polls of the site fail.
func (s *Service) usageLoop(ctx context.Context) {
	var ended time.Time
	var took time.Duration
	for {
		var siteMap overview.Map
		due := func() bool {
			if !s.state.failed.IsZero() {
				return false
			}
			siteMap = s.state.last.Map
			watched := s.shown.After(ended)
			return len(siteMap.Site.Instances) > 0 && time.Since(ended) >= usageDelay(took, watched)
		}
		if s.fold.Await(ctx, bus.AnyStream, due) != nil {
			return
		}

		start := time.Now()
		within, cancel := context.WithTimeout(ctx, usageTimeout)
		measured := overview.FetchUsage(within, s.deps.Bus.Conn(), siteMap, "")
		cancel()
		ended = time.Now()
		took = time.Since(start)
		s.change(func(state *State) { state.ApplyUsage(measured, ended) })
	}
}

// usageDelay returns the delay after a measurement of the given duration.
func usageDelay(took time.Duration, watched bool) time.Duration {
	if !watched {
		return pollIntervalMax
	}
	return min(max(usageInterval, usageFactor*took), pollIntervalMax)
}

// detailsLoop fetches the images, snapshots and other details of the directories whose pages are being shown, until ctx
// ends. It pauses after each fetch, to bound the load on the directories' hosts.
func (s *Service) detailsLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case request := <-s.wanted:
			took := s.fetch(ctx, request)
			wait.Sleep(ctx, max(detailsPause, took))
		}
	}
}

// fetch asks a directory's host for the details on the directory's page, such as its images and snapshots. It caches
// the result or the failure, and returns how long the requests took.
func (s *Service) fetch(ctx context.Context, request detailsRequest) time.Duration {
	start := time.Now()
	failure := ""
	ctx, cancel := context.WithTimeout(ctx, detailsTimeout)
	defer cancel()
	fetched, err := fetchDetails(ctx, s.deps.Bus.Conn(), request)
	if rpc.IsNoResponder(err) {
		failure = "no node has the directory open"
	} else if err != nil {
		failure = err.Error()
	}
	took := time.Since(start)
	s.change(func(state *State) { state.details.store(request.id, fetched, failure, time.Now(), took) })
	return took
}

// requestDetails has a directory's details fetched, unless they are recent or already being fetched.
func (s *Service) requestDetails(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if request, due := s.state.useDetails(name, time.Now()); due {
		s.wanted <- request
	}
}

// awaitDetails waits briefly for a pending fetch of a directory's details.
func (s *Service) awaitDetails(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, detailsWait)
	defer cancel()
	_ = s.fold.Await(ctx, bus.AnyStream, func() bool { // without fresh details the page shows the old ones
		r := s.state.row(name)
		return r == nil || !s.state.details.isPending(r.ID)
	})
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
		wait.Wake(s.eventSeen)
	}
}

// change modifies the state and wakes the streams.
func (s *Service) change(f func(*State)) { s.fold.Update(func() { f(s.state) }) }

// currentPage builds the overview from the current state.
func (s *Service) currentPage(q Query) Page {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.state.Page(q, time.Now())
	s.complete(&p.Frame)
	return p
}

// currentDirectory builds a directory's page from the current state.
func (s *Service) currentDirectory(name string) DirectoryPage {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.state.DirectoryPage(name, time.Now())
	s.complete(&p.Frame)
	return p
}

// complete adds what only the service knows to a page, and records that one is shown. It runs under the lock.
func (s *Service) complete(f *Frame) {
	f.Site = cmp.Or(f.Site, s.deps.Node.Site.Name)
	f.Node = s.deps.Node.Name
	f.Version = s.deps.Version
	f.Assets = s.renderer.version
	s.shown = time.Now()
}
