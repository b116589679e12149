package monitor

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

const (
	// After a slow assessment the monitor pauses costFactor times as long as it took, but at most intervalsMax intervals.
	costFactor   = 10
	intervalsMax = 3
	// restartDelay is the delay before LIFECYCLE is read again after an error.
	restartDelay = time.Second
)

// Timeouts are the time limits of the monitor.
type Timeouts struct {
	// Interval is the pause between assessments, and Survey bounds one.
	Interval time.Duration `expires:"normally"`
	Survey   time.Duration `expires:"normally"`
	// Settle is how long a problem must be present, or absent, before an event says so.
	Settle time.Duration
}

// DefaultTimeouts returns the production timeouts.
func DefaultTimeouts() Timeouts {
	return Timeouts{Interval: 5 * time.Second, Survey: 20 * time.Second, Settle: 10 * time.Second}
}

// Deps are the dependencies of the monitor.
type Deps struct {
	Bus      *bus.Bus
	Node     site.Node
	Log      *slog.Logger
	Metrics  prometheus.Registerer // may be nil
	Timeouts Timeouts
	// Survey surveys the site.
	Survey func(context.Context) (overview.Survey, error)
	// Assessed, if not nil, gets each assessment. It must not block or modify it.
	Assessed func(overview.Assessment)
}

// Monitor assesses the site, and reports its conditions.
type Monitor struct {
	deps     Deps
	assessed chan struct{} // wakes the publisher

	mu        sync.Mutex // protects the fields below; never held during I/O
	tracker   *tracker
	succeeded float64          // the Unix time of the last assessment that did not fail
	drills    []api.PlanDrills // as of then
}

// New returns a monitor that does nothing before Run.
func New(d Deps) *Monitor {
	m := &Monitor{deps: d, assessed: make(chan struct{}, 1), tracker: newTracker(d.Node.Name, d.Timeouts.Settle)}
	if d.Metrics != nil {
		d.Metrics.MustRegister(newCollector(d.Node.Site.Name, m.last), newDrillCollector(d.Node.Site.Name, m.lastDrills))
	}
	return m
}

// last returns the problems that hold now, and the Unix time of the last assessment of the site that succeeded.
func (m *Monitor) last() ([]finding, float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tracker.holding(), m.succeeded
}

func (m *Monitor) lastDrills() []api.PlanDrills {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.drills
}

// Run assesses the site periodically, as `status` does, and publishes an event when a problem begins or ends, until ctx
// ends. Events are published in a separate goroutine, because publishing blocks while the site has no quorum, and the
// assessments must go on.
func (m *Monitor) Run(ctx context.Context) {
	var running sync.WaitGroup
	running.Go(func() {
		for {
			err := m.publish(ctx)
			if ctx.Err() != nil {
				return
			}
			m.deps.Log.Warn("the publisher of conditions restarts", "error", err)
			wait.Sleep(ctx, restartDelay)
		}
	})

	interval := m.deps.Timeouts.Interval
	pause := interval // the first pause lets the other services start
	for wait.Sleep(ctx, pause) {
		began := time.Now()
		m.assess(ctx)
		pause = min(max(interval, costFactor*time.Since(began)), intervalsMax*interval)
	}
	running.Wait()
}

// assess surveys the site once, records which problems it has, and wakes the goroutine that publishes their events. A
// survey that fails is itself recorded as a problem.
func (m *Monitor) assess(ctx context.Context) {
	within, cancel := context.WithTimeout(ctx, m.deps.Timeouts.Survey)
	defer cancel()
	survey, err := m.deps.Survey(within)
	if ctx.Err() != nil {
		return
	}
	a := overview.Assess(time.Now(), survey, err)
	if m.deps.Assessed != nil {
		m.deps.Assessed(a)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		m.succeeded = float64(a.At.UnixMilli()) / 1000
		m.tracker.alive = survey.Map.Site.Instances
		m.drills = survey.Map.Site.Drills
	}
	m.tracker.observe(a.At, a.Warnings, a.Covers)
	wait.Wake(m.assessed)
}

// publish appends an event to the stream LIFECYCLE whenever a problem of the site has begun or ended, until an error
// occurs or ctx ends. It also reads those events from the stream, to know which of them any node has published already.
func (m *Monitor) publish(ctx context.Context) error {
	last, err := m.load(ctx)
	if err != nil {
		return fmt.Errorf("read the events of conditions: %w", err)
	}
	fold := bus.NewFold(m.deps.Bus, &m.mu, bus.FoldConfig{Recovery: bus.Abort, Quiet: true})
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return fold.Follow(ctx, bus.Source{Stream: events.StreamLifecycle, From: last + 1, Evolve: m.evolve})
	})
	g.Go(func() error {
		if err := fold.CatchUp(ctx, events.StreamLifecycle); err != nil {
			return err
		}
		for {
			if err := wait.For(ctx, m.assessed); err != nil {
				return err
			}
			if err := fold.Reconcile(ctx, events.StreamLifecycle, m.next); err != nil {
				return err
			}
		}
	})
	return fmt.Errorf("publish conditions: %w", g.Wait())
}

// load reads from the stream LIFECYCLE which problems have begun and not ended, and returns the stream's last sequence.
// It fetches only the events about conditions, because an old site has a few hundred thousand other events.
func (m *Monitor) load(ctx context.Context) (last uint64, err error) {
	state, err := m.deps.Bus.State(ctx, events.StreamLifecycle)
	if err != nil {
		return 0, err
	}
	subjects := func(what events.Lifecycle) string {
		return strings.TrimSuffix(events.LifecyclesSubject, ">") + "*." + string(what) + ".*"
	}
	messages, err := m.deps.Bus.Matching(ctx, events.StreamLifecycle, state.Last,
		subjects(events.ConditionBegan), subjects(events.ConditionEnded))
	if err != nil {
		return 0, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.tracker.open)
	for _, message := range messages {
		// An event that cannot be decoded was not written by a monitor, so it does not matter here.
		fact, _ := events.Unmarshal(message.Data)
		m.evolve(message.Sequence, fact)
	}
	return state.Last, nil
}

// evolve applies a fact of LIFECYCLE. It runs under the lock.
func (m *Monitor) evolve(_ uint64, fact events.Fact) {
	if event, ok := fact.(*events.LifecycleNoted); ok {
		m.tracker.evolve(*event)
	}
}

// next returns the event that is due, or nil. It runs under the lock.
func (m *Monitor) next() events.Fact {
	if event := m.tracker.next(); event != nil {
		return event
	}
	return nil
}
