package notifier

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/services/notifier/webhook"
)

// Deps is what the service needs from outside.
type Deps struct {
	Bus     *bus.Bus
	Node    site.Node
	Log     *slog.Logger
	Metrics prometheus.Registerer // nil: metrics are kept, nobody collects them
	// Timeouts are the time limits; the zero value is [DefaultTimeouts].
	Timeouts Timeouts
	// Webhooks are who is told of turns by HTTP.
	Webhooks webhook.Config
}

const (
	// ticksPerSilence is how often the roster is looked at within the silence that it
	// allows: often enough that a late tick is not taken for a clock that jumped.
	ticksPerSilence = 10
	// tickMax bounds the interval, because a tick also repeats a publication that failed.
	tickMax = time.Second
)

// Service is the notifier.
type Service struct {
	bus      *bus.Bus
	node     site.Node
	log      *slog.Logger
	metrics  *metrics
	timeouts Timeouts
	ready    chan struct{}
	// webhooks tells of turns by HTTP.
	webhooks *webhook.Service
	// beat wakes the watch: somebody new was heard, or somebody left.
	beat chan struct{}
	// work wakes the dispatch: a seat has something to deliver.
	work chan struct{}
	// due wakes who stores acknowledgements.
	due chan struct{}
	// leased starts the watch of leases: a site without any pays nothing.
	leased chan struct{}
	// fold keeps state up to date with INSTANCES and NOTIFICATIONS, and adds to them.
	fold *bus.Fold

	mu       sync.Mutex // protects what follows; never held during I/O
	state    *State
	roster   *Roster
	fresh    map[events.SeatID]bool    // got a request since the last dispatch
	couriers map[events.SeatID]courier // under way
	answers  map[events.Assignment]*answered
	// reconnects is how often the connection was made anew, when that was last looked at.
	reconnects uint64
}

// courier marks that one goroutine delivers for a seat.
type courier struct{}

// New returns a service that does nothing before Run.
func New(d Deps) *Service {
	s := &Service{
		bus: d.Bus, node: d.Node, log: d.Log.With("service", "notifier"), timeouts: cmp.Or(d.Timeouts, DefaultTimeouts()),
		metrics:  newMetrics(d.Metrics),
		ready:    make(chan struct{}),
		beat:     make(chan struct{}, 1),
		work:     make(chan struct{}, 1),
		due:      make(chan struct{}, 1),
		leased:   make(chan struct{}, 1),
		answers:  map[events.Assignment]*answered{},
		state:    NewState(),
		fresh:    map[events.SeatID]bool{},
		couriers: map[events.SeatID]courier{},
	}
	s.fold = bus.NewFold(d.Bus, &s.mu, bus.FoldConfig{Log: s.log, OnUnreadable: s.metrics.unreadable.Inc})
	s.webhooks = webhook.New(webhook.Deps{
		Bus: d.Bus, Site: d.Node.Site, Log: s.log, Metrics: d.Metrics, Config: d.Webhooks, Timeouts: s.timeouts.Webhook,
	})
	if d.Metrics != nil {
		d.Metrics.MustRegister(newSilence(s))
	}
	return s
}

// Ready is closed once the streams are folded and instances are listened to.
func (s *Service) Ready() <-chan struct{} { return s.ready }

// Run runs the service until ctx ends, which is no error.
//
//	INSTANCES ─────► follow ─┐                          ┌─► courier (one per seat)
//	                         ├─► State ─► dispatch ─────┤        │ request ▲ answer
//	NOTIFICATIONS ─► follow ─┘     │                    └─► …    ▼         │
//	                               ▼                           node's agent
//	heartbeats ──► Roster ─────► watch ─► INSTANCES              │
//	                                                 NOTIFICATIONS ◄─ acknowledgement
//
// Beside that a [herald] notes in LIFECYCLE what the streams say.
func (s *Service) Run(ctx context.Context) error {
	if err := s.bus.EnsureStreams(ctx, events.SiteStreams()); err != nil {
		return fmt.Errorf("notifier: %w", err)
	}
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return s.fold.Follow(gctx,
			bus.Source{Stream: events.StreamInstances, Evolve: s.evolve}, bus.Source{Stream: events.StreamNotifications, Evolve: s.evolve})
	})
	g.Go(func() error { return s.serve(gctx) })
	g.Go(func() error { keepHeralding(gctx, s.bus, s.log); return nil })
	g.Go(func() error { return s.webhooks.Run(gctx) })
	if err := g.Wait(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("notifier: %w", err)
	}
	return nil
}

// evolve adds a fact to the state, and wakes whoever waits for it. It runs under the lock.
func (s *Service) evolve(seq uint64, fact events.Fact) {
	s.state.Evolve(seq, fact)
	if asked, _ := askedOf(fact); asked != (events.Assignment{}) {
		s.fresh[asked.Seat()] = true
		wake(s.work)
	}
	switch f := fact.(type) {
	case *events.AcquireAcknowledged:
		s.acknowledged(f.Assignment)
	case *events.ReleaseAcknowledged:
		s.acknowledged(f.Assignment)
	case *events.InstanceAdded:
		if f.Lease != 0 {
			wake(s.leased)
		}
	}
}

// serve listens and delivers, once the state is the log's.
func (s *Service) serve(ctx context.Context) error {
	if err := s.fold.Known(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	s.roster = NewRoster(s.node.FailureTimeout.Scale(s.timeouts.Silence), time.Now())
	s.roster.Leases.FailureTimeout = s.node.FailureTimeout
	s.mu.Unlock()
	heartbeats, err := s.listen()
	if err != nil {
		return err
	}
	defer func() { _ = heartbeats.Unsubscribe() }() // fails only with the connection
	close(s.ready)
	s.log.Info("notifier serves")

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.watch(ctx) })
	g.Go(func() error { return s.dispatch(ctx) })
	g.Go(func() error { s.storeAnswers(ctx); return nil })
	g.Go(func() error { s.watchLeases(ctx, heartbeats); return nil })
	return g.Wait()
}

// wake has the goroutine look again that waits at a channel with room for one.
func wake(sleeper chan<- struct{}) {
	select {
	case sleeper <- struct{}{}:
	default: // it is awake
	}
}

// Timeouts are the time limits of the service. Only tests set other values than [DefaultTimeouts].
//
// The tag marks those that expire in normal operation: they pace work, or end the wait for a reply that was lost.
type Timeouts struct {
	// Silence is how long an instance may send no heartbeat before it is presumed dead: ten heartbeats.
	Silence time.Duration

	// Delivery is how long one delivery waits: a node that works longer answers a later one.
	Delivery time.Duration `expires:"normally"`
	// LogRequest bounds a request to a replicated log, whose leader may have died with it.
	LogRequest time.Duration `expires:"normally"`

	Webhook webhook.Timeouts
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{
		Silence:    10 * time.Second,
		Delivery:   10 * time.Second,
		LogRequest: time.Second,
		Webhook:    webhook.DefaultTimeouts(),
	}
}

// Report is a snapshot of the service.
type Report struct {
	Instances []api.Instance      `json:"instances"` // those alive, by node and service
	Waiting   []events.Assignment `json:"waiting"`   // not acknowledged, by seat, oldest first
}

// Report returns what the service knows now.
func (s *Service) Report() Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := Report{Instances: []api.Instance{}, Waiting: []events.Assignment{}}
	for k, i := range s.state.Instances {
		if i.Alive {
			r.Instances = append(r.Instances, api.Instance{Node: k.Node, Service: k.Service, Incarnation: i.Incarnation, Since: i.Since})
		}
	}
	slices.SortFunc(r.Instances, func(a, b api.Instance) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
	for _, waiting := range s.state.Waiting {
		for _, w := range waiting {
			r.Waiting = append(r.Waiting, w.Assignment)
		}
	}
	slices.SortStableFunc(r.Waiting, func(a, b events.Assignment) int { return compareSeats(a.Seat(), b.Seat()) })
	return r
}

func compareSeats(a, b events.SeatID) int {
	return cmp.Or(cmp.Compare(a.Directory, b.Directory), cmp.Compare(a.Node, b.Node))
}

// waitingDirectories counts those of which any seat has a request that is not acknowledged.
func (s *State) waitingDirectories() int {
	n, copies := 0, map[events.DirectoryID]bool{}
	for seat := range s.Waiting {
		if seat.Node == "" {
			n++
		} else if s.Waiting[events.SeatID{Directory: seat.Directory}] == nil {
			copies[seat.Directory] = true
		}
	}
	return n + len(copies)
}
