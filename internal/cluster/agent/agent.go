package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/bus"
)

const (
	heartbeatEvery = time.Second
	leaveTime      = 2 * time.Second
)

// Run is the agent of one service of a node, until ctx ends. node names its first
// incarnation. It returns an error only if it could not start. When it returns nothing of
// the Holder runs any more, and the notifier was told that the service left: who has left is
// fenced, so a service whose directories end together with ctx is a [Closing].
//
//	          ┌ standing: INSTANCES, what the log says of this incarnation
//	Run ──────┤ beat: each second, at a roll call, once when leaving
//	          ├ lease: renewed twice a second, where the log is replicated
//	          └ desk: control requests, a goroutine each, in order per directory
func Run(ctx context.Context, b *bus.Bus, node site.Node, service string, h Host, log *slog.Logger) error {
	standing := newStanding(b, node.Name, service, log)
	end, err := b.State(ctx, events.StreamInstances)
	if err != nil {
		return fmt.Errorf("read the instances: %w", err)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return standing.follow(ctx, end.Last+1) })
	group.Go(func() error {
		a := &agent{bus: b, node: node, service: service, holder: h, standing: standing, log: log}
		return a.incarnations(ctx)
	})
	return group.Wait()
}

// agent speaks for a service in one incarnation after the other.
type agent struct {
	bus      *bus.Bus
	node     site.Node
	service  string
	holder   Host
	standing *standing
	log      *slog.Logger
	former   string // the incarnation before this one, in this process
}

func (a *agent) incarnations(ctx context.Context) error {
	for started := false; ; {
		log := a.log.With("node", a.node.Name, "incarnation", a.node.Incarnation)
		keeper, err := a.takeLease(ctx, log)
		if err != nil {
			return nil //nolint:nilerr // ctx has ended
		}
		held, err := a.live(ctx, keeper, log)
		if err != nil && started && ctx.Err() == nil {
			log.Warn("not announced", "error", err) // the link that was cut is cut again
			wait.Sleep(ctx, pauseTime)
			continue
		}
		if err != nil || ctx.Err() != nil {
			return err
		}
		started = true
		log.Warn("this incarnation was taken for dead; everything is let go of", "directories", len(held))
		a.letGo(ctx, held, log)
		if err := a.awaitAlone(ctx, log); err != nil {
			return nil //nolint:nilerr // ctx has ended
		}
		a.former = a.node.Incarnation
		if a.node.Incarnation, err = site.NewID(); err != nil {
			return fmt.Errorf("take a new incarnation: %w", err)
		}
	}
}

// live speaks for one incarnation until ctx ends, or the incarnation is gone: then it
// returns what may still be held.
func (a *agent) live(ctx context.Context, keeper *lease.Keeper, log *slog.Logger) ([]*events.AcquireRequested, error) {
	outer := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	desk := newDesk(a.node, a.service, a.holder, log)
	defer func() { cancel(); desk.wait() }()
	beat := func(leaving bool) { a.beat(leaving, keeper, log) }

	control, err := a.bus.Conn().Subscribe(events.ControlSubject(a.node.Name, a.service), func(m *nats.Msg) { desk.take(ctx, m) })
	if err != nil {
		return nil, fmt.Errorf("listen for control requests of %s at %s: %w", a.service, a.node.Name, err)
	}
	defer func() { _ = control.Unsubscribe() }() // fails only with the connection
	rollCall, err := a.bus.Conn().Subscribe(events.RollCallSubject, func(*nats.Msg) { beat(false) })
	if err != nil {
		return nil, fmt.Errorf("listen for roll calls: %w", err)
	}
	defer func() { _ = rollCall.Unsubscribe() }()
	// The subscription must stand at the server before anybody hears of the service:
	// the first request would otherwise find no one.
	if err := a.bus.Conn().Flush(); err != nil {
		return nil, fmt.Errorf("announce %s at %s: %w", a.service, a.node.Name, err)
	}
	beat(false)
	endLease := keeper.Keep(ctx, func() bool { return a.beat(false, keeper, log) })
	a.keepBeating(ctx, keeper.Lease().Ended(), beat)
	if outer.Err() == nil { // the incarnation is gone
		endLease()
	}

	// A roll call must not be answered after the leave.
	_ = rollCall.Unsubscribe()
	_ = control.Unsubscribe()
	cancel()
	desk.wait()
	if outer.Err() == nil {
		return desk.heldDirectories(), nil
	}
	a.awaitClosed(beat)
	endLease() // before the last heartbeat, which notifiers take its word for
	keeper.GiveBack(ctx)
	beat(true)
	_ = a.bus.Conn().FlushTimeout(leaveTime) // silence says the same, later
	return nil, nil
}

func (a *agent) beat(leaving bool, keeper *lease.Keeper, log *slog.Logger) (sent bool) {
	err := a.bus.Send(&events.Heartbeat{
		Node: a.node.Name, Service: a.service, Incarnation: a.node.Incarnation, Data: a.node.DataID,
		Traits: events.Traits{Zone: a.node.Zone, Seats: true, Soft: true, URL: a.address(), FailureTimeout: a.node.FailureTimeout},
		Lease:  keeper.State(), Leaving: leaving, At: events.InstantOf(time.Now()),
	})
	if err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
		log.Warn("heartbeat not sent", "error", err)
	}
	return err == nil
}

// awaitClosed says that the incarnation lives until its directories are closed.
func (a *agent) awaitClosed(beat func(leaving bool)) {
	holder, ok := a.holder.(Closing)
	if !ok {
		return
	}
	closed := make(chan struct{})
	go func() { holder.AwaitClosed(); close(closed) }()
	tick := time.NewTicker(heartbeatEvery)
	defer tick.Stop()
	for {
		select {
		case <-closed:
			return
		case <-tick.C:
			beat(false)
		}
	}
}

// keepBeating says that the incarnation lives until ctx ends, or it does not.
func (a *agent) keepBeating(ctx context.Context, revoked <-chan struct{}, send func(leaving bool)) {
	var fenced <-chan string
	if f, ok := a.holder.(Fenceable); ok {
		fenced = f.Fenced()
	}
	due := wait.Tick(heartbeatEvery)
	for {
		gone, changed := a.standing.gone(a.node.Incarnation)
		if gone {
			return
		}
		select {
		case <-changed:
		case <-revoked:
			return
		case incarnation := <-fenced:
			if incarnation == a.node.Incarnation {
				return
			}
		case <-due:
			due = wait.Tick(heartbeatEvery)
			send(false)
		case <-ctx.Done():
			return
		}
	}
}

// letGo releases what a gone incarnation held. Nothing is ended in a journal, and nothing
// deleted: that is for whoever holds the directory next.
func (a *agent) letGo(ctx context.Context, held []*events.AcquireRequested, log *slog.Logger) {
	var group errgroup.Group
	group.SetLimit(parallelMax)
	for _, r := range held {
		group.Go(func() error {
			_, _, err := a.holder.Release(ctx, &events.ReleaseRequested{Assignment: r.Assignment, Pool: r.Pool, Path: r.Path})
			if err != nil && ctx.Err() == nil {
				log.Warn("a directory was not let go of in order", "directory", r.Directory, "error", err)
			}
			return nil
		})
	}
	_ = group.Wait() // each has logged its own
}

// address returns where other sites reach this node. Nodes around one server tell none: how a further machine
// reaches that may be of no use elsewhere.
func (a *agent) address() string {
	if a.bus.Replicas() == 1 {
		return ""
	}
	return redact.URL(a.node.URL)
}
