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
	"golang.org/x/time/rate"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
	"tidemark/services/notifier/monitor"
	"tidemark/services/notifier/notify"
	"tidemark/services/notifier/webhook"
)

// Deps are the dependencies of the service.
type Deps struct {
	Bus     *bus.Bus
	Node    site.Node
	Log     *slog.Logger
	Metrics prometheus.Registerer // may be nil
	// Timeouts are the time limits; the zero value is [DefaultTimeouts].
	Timeouts Timeouts
	// Webhooks are the HTTP endpoints that receive lifecycle events.
	Webhooks webhook.Config
	// Notify has the receivers of messages for people, and of the heartbeat.
	Notify notify.Config
	// Assessed, if not nil, gets each survey that the monitor has made. It must not block or modify it.
	Assessed func(overview.Survey)
}

const (
	// ticksPerSilence is how often the detector runs within the allowed silence. It must be often enough that a late tick
	// is not mistaken for a clock jump.
	ticksPerSilence = 10
	// tickMax bounds the interval, because a tick also retries a failed publication.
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
	webhooks *webhook.Service
	messages *notify.Service
	monitor  *monitor.Monitor
	// livenessChanged wakes watchLiveness when an instance has appeared or left.
	livenessChanged chan struct{}
	// work wakes dispatch when a seat has a request to deliver.
	work chan struct{}
	// due wakes storeAcks.
	due chan struct{}
	// leased starts watchLeases, so that a site without leases pays nothing.
	leased chan struct{}
	// fold updates state from INSTANCES and NOTIFICATIONS, and appends to them.
	fold *bus.Fold
	// logTooOld paces the error about a node of an unsupported release.
	logTooOld rate.Sometimes

	mu          sync.Mutex // protects the fields below; never held during I/O
	state       *State
	detector    *Detector
	fresh       map[events.SeatID]bool // seats that got a request since the last dispatch
	delivering  map[events.SeatID]bool // seats that have a delivering goroutine
	pendingAcks map[events.Assignment]*pendingAck
	removed     map[string]bool // nodes that have left the site for good
	// reconnects is the connection's reconnect count at the last check.
	reconnects uint64
}

// New returns a service that does nothing before Run.
func New(d Deps) *Service {
	s := &Service{
		bus: d.Bus, node: d.Node, log: d.Log.With("service", "notifier"), timeouts: cmp.Or(d.Timeouts, DefaultTimeouts()),
		metrics:         newMetrics(d.Metrics),
		ready:           make(chan struct{}),
		logTooOld:       rate.Sometimes{Interval: time.Minute},
		livenessChanged: make(chan struct{}, 1),
		work:            make(chan struct{}, 1),
		due:             make(chan struct{}, 1),
		leased:          make(chan struct{}, 1),
		pendingAcks:     map[events.Assignment]*pendingAck{},
		state:           NewState(),
		removed:         map[string]bool{},
		fresh:           map[events.SeatID]bool{},
		delivering:      map[events.SeatID]bool{},
	}
	s.fold = bus.NewFold(d.Bus, &s.mu, bus.FoldConfig{Log: s.log, OnUnreadable: s.metrics.unreadable.Inc})
	s.webhooks = webhook.New(webhook.Deps{
		Bus: d.Bus, Site: d.Node.Site, Log: s.log, Metrics: d.Metrics, Config: d.Webhooks, Timeouts: s.timeouts.Webhook,
	})
	s.messages = notify.New(notify.Deps{
		Conn: d.Bus.Conn(), Node: d.Node, Log: s.log, Config: d.Notify, Timeout: s.timeouts.Message,
	})
	s.monitor = monitor.New(monitor.Deps{
		Bus: d.Bus, Node: d.Node, Log: s.log, Metrics: d.Metrics, Timeouts: s.timeouts.Monitor, Assessed: s.messages.Observe,
		Survey: func(ctx context.Context) (overview.Survey, error) {
			survey, err := overview.FetchSurvey(ctx, d.Bus.Conn(), false) // false: healthy directories may be left out
			if err == nil && ctx.Err() == nil && d.Assessed != nil {
				d.Assessed(survey)
			}
			return survey, err
		},
	})
	if d.Metrics != nil {
		d.Metrics.MustRegister(newSilenceCollector(s))
	}
	return s
}

// Ready is closed once the streams are folded and heartbeats are subscribed to.
func (s *Service) Ready() <-chan struct{} { return s.ready }

// Run runs the service until ctx ends, which is not an error.
//
//	INSTANCES ─────► follow ─┐                          ┌─► deliverSeat (one per seat)
//	                         ├─► State ─► dispatch ─────┤        │ request ▲ reply
//	NOTIFICATIONS ─► follow ─┘     │                    └─► …    ▼         │
//	                               ▼                           node's agent
//	heartbeats ──► Detector ───► watchLiveness ─► INSTANCES      │
//	                                                 NOTIFICATIONS ◄─ acknowledgement
//
// In addition, an [eventPublisher] publishes lifecycle events, and a [monitor.Monitor] reports conditions.
func (s *Service) Run(ctx context.Context) error {
	if err := s.bus.EnsureStreams(ctx, events.SiteStreams()); err != nil {
		return fmt.Errorf("notifier: %w", err)
	}
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return s.fold.Follow(gctx,
			bus.Source{Stream: events.StreamInstances, Evolve: s.evolve}, bus.Source{Stream: events.StreamNotifications, Evolve: s.evolve})
	})
	g.Go(func() error { return s.followRemovals(gctx) })
	g.Go(func() error { return s.serve(gctx) })
	g.Go(func() error { publishEvents(gctx, s.bus, s.log); return nil })
	g.Go(func() error { s.monitor.Run(gctx); return nil })
	g.Go(func() error { return s.webhooks.Run(gctx) })
	g.Go(func() error { return s.messages.Run(gctx) })
	if err := g.Wait(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("notifier: %w", err)
	}
	return nil
}

// evolve applies a fact of INSTANCES or NOTIFICATIONS to the state, and wakes the goroutine that must act on it: to
// deliver a new request, to finish a delivery that is now acknowledged, or to start watching leases. It runs under the
// lock.
func (s *Service) evolve(seq uint64, fact events.Fact) {
	s.state.Evolve(seq, fact)
	if requested, _ := requestOf(fact); requested != (events.Assignment{}) {
		s.fresh[requested.Seat()] = true
		wait.Wake(s.work)
	}
	switch f := fact.(type) {
	case *events.AcquireAcknowledged:
		s.onAckStored(f.Assignment)
	case *events.ReleaseAcknowledged:
		s.onAckStored(f.Assignment)
	case *events.InstanceAdded:
		if f.Lease != 0 {
			wait.Wake(s.leased)
		}
	case *events.StreamSnapshot:
		s.onRestored()
	}
}

// onRestored is called when a snapshot of a control stream has replaced the state. The snapshot may stand for facts
// that this notifier never read one by one, so onRestored does what [Service.evolve] would have done for them. It has
// all waiting requests delivered, finishes the deliveries that are acknowledged by now, and starts the watching of
// leases if there are any.
func (s *Service) onRestored() {
	for seat := range s.state.Waiting {
		s.fresh[seat] = true
	}
	for assignment := range s.pendingAcks {
		if !s.state.IsWaiting(assignment) {
			s.onAckStored(assignment)
		}
	}
	wait.Wake(s.work)
	for _, i := range s.state.Instances {
		if i.Lease != 0 {
			wait.Wake(s.leased)
		}
	}
}

// serve waits until the control streams have been read to their ends. Until ctx ends, it then tracks which service
// instances are alive, revokes expired leases, delivers policy's requests to the nodes, and stores their replies.
func (s *Service) serve(ctx context.Context) error {
	if err := s.fold.Known(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	s.detector = NewDetector(s.node.FailureTimeout.Scale(s.timeouts.Silence), time.Now())
	s.detector.Leases.FailureTimeout = s.node.FailureTimeout
	s.mu.Unlock()
	heartbeats, err := s.listen()
	if err != nil {
		return err
	}
	defer func() { _ = heartbeats.Unsubscribe() }() // fails only with the connection
	close(s.ready)
	s.log.Info("notifier serves")

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.watchLiveness(ctx) })
	g.Go(func() error { return s.dispatch(ctx) })
	g.Go(func() error { s.storeAcks(ctx); return nil })
	g.Go(func() error { s.watchLeases(ctx, heartbeats); return nil })
	return g.Wait()
}

// Timeouts are the time limits of the service. Only tests use values other than [DefaultTimeouts].
//
// The struct tag marks those that expire in normal operation: they pace work, or end the wait for a lost reply.
type Timeouts struct {
	// Silence is how long an instance may send no heartbeat before it is presumed dead: ten heartbeats.
	Silence time.Duration

	// Delivery bounds one delivery attempt. A node that needs longer replies to a later attempt.
	Delivery time.Duration `expires:"normally"`
	// LogRequest bounds a request to a replicated log, whose leader may die without replying.
	LogRequest time.Duration `expires:"normally"`

	// Message bounds one attempt to send a message for people, or a heartbeat.
	Message time.Duration

	Webhook webhook.Timeouts
	Monitor monitor.Timeouts
}

// DefaultTimeouts returns the production timeouts.
func DefaultTimeouts() Timeouts {
	return Timeouts{
		Silence:    10 * time.Second,
		Delivery:   10 * time.Second,
		LogRequest: time.Second,
		Message:    20 * time.Second,
		Webhook:    webhook.DefaultTimeouts(),
		Monitor:    monitor.DefaultTimeouts(),
	}
}

// Report is a snapshot of the service.
type Report struct {
	Instances []api.Instance      `json:"instances"` // those alive, by node and service
	Waiting   []events.Assignment `json:"waiting"`   // not acknowledged, by seat, oldest first
}

// Report returns the service instances that are alive, and the requests that no node has acknowledged yet.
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

// waitingDirectories counts the directories with an unacknowledged request for any seat.
func (s *State) waitingDirectories() int {
	owners := 0
	onlyStandbys := map[events.DirectoryID]bool{}
	for seat := range s.Waiting {
		ownerSeat := events.SeatID{Directory: seat.Directory} // it names no node
		if seat.Node == "" {
			owners++
		} else if s.Waiting[ownerSeat] == nil {
			onlyStandbys[seat.Directory] = true
		}
	}
	return owners + len(onlyStandbys)
}
