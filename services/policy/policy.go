package policy

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/eventlog"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/command"
	"tidemark/services/policy/internal/compactor"
	"tidemark/services/policy/internal/peering"
	"tidemark/services/policy/internal/remote"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
	"tidemark/services/policy/internal/timeouts"
)

// NewCompaction returns what reduces a control stream's messages to a snapshot, for the tests of the stream's readers.
func NewCompaction(stream string) *state.Compaction { return state.NewCompaction(stream) }

// Timeouts are the time limits of the service.
type Timeouts = timeouts.Timeouts

// DefaultTimeouts returns the production timeouts.
func DefaultTimeouts() Timeouts { return timeouts.Default() }

// Deps are the dependencies of the service.
type Deps struct {
	Bus     *bus.Bus
	Node    site.Node
	Log     *slog.Logger
	Metrics prometheus.Registerer // may be nil
	Dialer  peers.Dialer          // connects to other sites
	// Timeouts are the time limits; the zero value is [DefaultTimeouts].
	Timeouts Timeouts
	// CompactAfter is how many messages a control stream takes before it gets a snapshot; zero is 10,000.
	CompactAfter uint64
}

// Service is the policy service.
type Service struct {
	bus   *bus.Bus
	log   *slog.Logger
	ready chan struct{}

	stateLog   *statelog.Log
	outbox     *eventlog.Outbox
	controller *controller
	monitor    *peering.Monitor
	trees      *treeFollower
	ends       *endWatcher
	compactor  *compactor.Compactor
	sweeper    *sweeper
	commands   *command.Commands
	handlers   []rpc.Handler
}

// New returns a service that does nothing before Run.
func New(d Deps) *Service {
	d.Dialer.Home = d.Bus
	log := d.Log.With("service", "policy")
	m := newMetrics()
	outbox := eventlog.NewOutbox(d.Bus, d.Log)
	t := cmp.Or(d.Timeouts, DefaultTimeouts()).Scaled(d.Node.FailureTimeout)

	l := statelog.New(d.Bus, bus.FoldConfig{
		Log: log, OnUnreadable: m.unreadable.Inc, OnOvertaken: m.overtaken.Inc,
		OnPublished: func(_ uint64, fact events.Fact) { m.published.WithLabelValues(fact.Kind()).Inc() },
	}, t)
	client := remote.New(l, d.Bus, d.Dialer, d.Node.Site.UUID, t)
	peerConfig := peering.Config{StateLog: l, Node: d.Node, Dialer: d.Dialer, Log: log, Timeouts: t}
	compaction := compactor.New(compactor.Config{
		StateLog: l, Bus: d.Bus, Node: d.Node, Log: log, Timeouts: t, After: d.CompactAfter,
	})
	ends := &endWatcher{stateLog: l, bus: d.Bus, remote: client, log: log, due: make(chan struct{}, 1)}

	s := &Service{
		bus: d.Bus, log: log, ready: make(chan struct{}), stateLog: l, outbox: outbox, compactor: compaction,
		controller: newController(l, d.Bus, log, outbox, d.Node.Name, t),
		monitor:    peering.NewMonitor(peerConfig),
		trees:      &treeFollower{stateLog: l, remote: client, ends: ends, log: log, timeouts: t},
		ends:       ends,
		sweeper:    &sweeper{stateLog: l, bus: d.Bus, log: log, due: make(chan struct{}, 1)},
		commands: command.New(command.Config{
			StateLog: l, Bus: d.Bus, Remote: client, Node: d.Node, Log: log, Timeouts: t,
			FullStreams: compaction.Full,
		}),
	}

	pairing := peering.NewPairing(peerConfig, s.commands, m.joinsDenied)
	s.handlers = slices.Concat(s.trees.handlers(), s.monitor.Handlers(), s.commands.Handlers(), pairing.Handlers())
	if d.Metrics != nil {
		// Counting does not catch up with the log, so that metrics are available while the log is unreachable.
		count := func() state.Counts {
			return statelog.Get(l, func(st *state.State) state.Counts { return st.Count(statelog.Now()) })
		}
		d.Metrics.MustRegister(m.published, m.overtaken, m.unreadable, m.joinsDenied,
			s.monitor.Collector(), newStateCollector(count, l.Frozen))
	}
	return s
}

// Ready is closed once the streams are folded and the service answers requests.
func (s *Service) Ready() <-chan struct{} { return s.ready }

// Run runs the service until ctx ends, which is not an error.
//
//	POOLS ─────────┐                     ┌──► controller ─► Decide ─► DirectoryMapped, …  ─► DIRECTORIES
//	DIRECTORIES ───┤                     │                            AcquireRequested, … ─► NOTIFICATIONS
//	INSTANCES ─────┼─► Follow ─► State ──┤
//	NOTIFICATIONS ─┘                     └──► requests ─► check ─► the intent ─► POOLS, DIRECTORIES
//	                                              │
//	                                              └─► import: the other site
func (s *Service) Run(ctx context.Context) error {
	defer s.outbox.Start(ctx)()
	if err := s.bus.EnsureStreams(ctx, events.SiteStreams()); err != nil {
		return fmt.Errorf("policy: %w", err)
	}
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.stateLog.Follow(gctx, s.observe) })
	g.Go(func() error { return s.stateLog.FollowCommits(gctx, s.bus) })
	g.Go(func() error { return s.serve(gctx) })
	g.Go(func() error { return s.whenReady(gctx, s.stateLog.ProbeQuorum) })
	g.Go(func() error { return s.whenReady(gctx, s.trees.run) })
	g.Go(func() error { return s.whenReady(gctx, s.ends.run) })
	g.Go(func() error { return s.whenReady(gctx, s.monitor.Run) })
	g.Go(func() error { return s.whenReady(gctx, s.compactor.Run) })
	g.Go(func() error { return s.whenReady(gctx, s.sweeper.run) })
	if err := g.Wait(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("policy: %w", err)
	}
	return nil
}

// serve answers requests and runs the controller, once the state has caught up with the log.
func (s *Service) serve(ctx context.Context) error {
	if err := s.stateLog.Fold.Known(ctx); err != nil {
		return err
	}
	stop, err := rpc.Serve(ctx, s.bus.Conn(), s.log, s.handlers...)
	if err != nil {
		return fmt.Errorf("answer requests: %w", err)
	}
	defer stop()
	close(s.ready)
	s.log.Info("policy serves")
	s.controller.run(ctx)
	return nil
}

// whenReady calls run once the service is ready, or returns ctx's error.
func (s *Service) whenReady(ctx context.Context, run func(context.Context)) error {
	if err := wait.For(ctx, s.ready); err != nil {
		return err
	}
	run(ctx)
	return nil
}

// observe passes a fact that has just been applied to the state on to the controller, the sweeper and the watcher of
// ended replicas. If the fact is a newly proposed promotion, it starts the timer that expires the proposal. It runs
// under the state log's lock.
func (s *Service) observe(st *state.State, seq uint64, fact events.Fact) {
	select {
	case <-s.ready:
		if f, ok := fact.(*events.PromotionProposed); ok {
			s.stateLog.StartProposalTimer(seq, f)
		}
		s.controller.contention.observe(fact, time.Now())
	default: // the fact was already in the log at startup
	}
	s.controller.markStale(st, fact)
	s.sweeper.observe(fact)
	s.ends.observe(fact)
	if f, ok := fact.(*events.CopyReported); ok {
		s.controller.emitCondition(st, f)
	}
}

// Read folds a site's state from the current contents of its streams, for callers that cannot reach the service. It
// changes nothing. It omits POSITIONS, so the state has no measures, reports or commit positions of copies.
func Read(ctx context.Context, b *bus.Bus) (*state.State, error) {
	st := state.NewState()
	for _, stream := range statelog.Streams() {
		if err := b.ReadFacts(ctx, stream, st.Evolve); err != nil {
			return nil, fmt.Errorf("read the state of the site: %w", err)
		}
	}
	return st, nil
}

// ReadSiteState is [Read] for a client that does not import this package.
func ReadSiteState(ctx context.Context, b *bus.Bus) (api.SiteState, error) {
	st, err := Read(ctx, b)
	if err != nil {
		return nil, err
	}
	return st, nil
}
