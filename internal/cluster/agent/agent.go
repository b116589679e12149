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
	heartbeatInterval = time.Second
	leaveTimeout      = 2 * time.Second
)

// Run runs the agent of one service of a node, until ctx ends. node names its first incarnation. It returns an error
// only if it could not start. When it returns, no call of the Host is running, and the notifier has been sent a leave.
// A service that has left is fenced, so a service whose directories close when ctx ends must implement [Closing].
//
//	          ┌ registration: this incarnation's state in INSTANCES
//	Run ──────┤ heartbeat: each second, at a roll call, once when leaving
//	          ├ lease: renewed twice a second, where the log is replicated
//	          └ dispatcher: control requests, a goroutine each, in order per directory
func Run(ctx context.Context, b *bus.Bus, node site.Node, service string, h Host, log *slog.Logger) error {
	reg := newRegistration(b, node.Name, service, log)
	end, err := b.State(ctx, events.StreamInstances)
	if err != nil {
		return fmt.Errorf("read the instances: %w", err)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return reg.follow(ctx, end.Last+1) })
	group.Go(func() error {
		a := &agent{bus: b, node: node, service: service, host: h, registration: reg, log: log}
		return a.incarnations(ctx)
	})
	return group.Wait()
}

// agent represents a service, in one incarnation after the other.
type agent struct {
	bus          *bus.Bus
	node         site.Node
	service      string
	host         Host
	registration *registration
	log          *slog.Logger
	former       string // the incarnation before this one, in this process
}

func (a *agent) incarnations(ctx context.Context) error {
	for started := false; ; {
		log := a.log.With("node", a.node.Name, "incarnation", a.node.Incarnation)
		renewer, err := a.takeLease(ctx, log)
		if err != nil {
			return nil //nolint:nilerr // ctx has ended
		}
		acquired, err := a.runIncarnation(ctx, renewer, log)
		if err != nil && started && ctx.Err() == nil {
			log.Warn("not announced", "error", err) // the connection was lost again
			wait.Sleep(ctx, retryDelay)
			continue
		}
		if err != nil || ctx.Err() != nil {
			return err
		}
		started = true
		log.Warn("this incarnation was taken for dead; everything is let go of", "directories", len(acquired))
		a.releaseAll(ctx, acquired, log)
		if err := a.awaitAlone(ctx, log); err != nil {
			return nil //nolint:nilerr // ctx has ended
		}
		a.former = a.node.Incarnation
		if a.node.Incarnation, err = site.NewID(); err != nil {
			return fmt.Errorf("take a new incarnation: %w", err)
		}
	}
}

// runIncarnation runs one incarnation until ctx ends or the incarnation is gone. In the latter case it returns the
// directories that may still be open.
func (a *agent) runIncarnation(ctx context.Context, renewer *lease.Keeper, log *slog.Logger) ([]*events.AcquireRequested, error) {
	outer := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	requests := newDispatcher(a.node, a.service, a.host, log)
	defer func() { cancel(); requests.wait() }()
	heartbeat := func(leaving bool) { a.heartbeat(leaving, renewer, log) }

	control, err := a.bus.Conn().Subscribe(events.ControlSubject(a.node.Name, a.service), func(m *nats.Msg) { requests.handle(ctx, m) })
	if err != nil {
		return nil, fmt.Errorf("listen for control requests of %s at %s: %w", a.service, a.node.Name, err)
	}
	defer func() { _ = control.Unsubscribe() }() // fails only with the connection
	rollCall, err := a.bus.Conn().Subscribe(events.RollCallSubject, func(*nats.Msg) { heartbeat(false) })
	if err != nil {
		return nil, fmt.Errorf("listen for roll calls: %w", err)
	}
	defer func() { _ = rollCall.Unsubscribe() }()
	// The server must have the subscription before the service is announced, or the first request would find no responder.
	if err := a.bus.Conn().Flush(); err != nil {
		return nil, fmt.Errorf("announce %s at %s: %w", a.service, a.node.Name, err)
	}
	heartbeat(false)
	endLease := renewer.Keep(ctx, func() bool { return a.heartbeat(false, renewer, log) })
	a.sendHeartbeats(ctx, renewer.Lease().Ended(), heartbeat)
	if outer.Err() == nil { // the incarnation is gone
		endLease()
	}

	// A roll call must not be answered after the leave.
	_ = rollCall.Unsubscribe()
	_ = control.Unsubscribe()
	cancel()
	requests.wait()
	if outer.Err() == nil {
		return requests.acquiredDirectories(), nil
	}
	a.awaitClosed(heartbeat)
	endLease() // before the last heartbeat, which notifiers trust
	renewer.GiveBack(ctx)
	heartbeat(true)
	_ = a.bus.Conn().FlushTimeout(leaveTimeout) // missing heartbeats have the same effect, later
	return nil, nil
}

func (a *agent) heartbeat(leaving bool, renewer *lease.Keeper, log *slog.Logger) (sent bool) {
	err := a.bus.Send(&events.Heartbeat{
		Node: a.node.Name, Service: a.service, Incarnation: a.node.Incarnation, Data: a.node.DataID,
		Traits: events.Traits{Zone: a.node.Zone, Seats: true, Soft: true, URL: a.address(), FailureTimeout: a.node.FailureTimeout},
		Lease:  renewer.State(), Leaving: leaving, At: events.InstantOf(time.Now()),
	})
	if err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
		log.Warn("heartbeat not sent", "error", err)
	}
	return err == nil
}

// awaitClosed keeps sending heartbeats until the incarnation's directories are closed.
func (a *agent) awaitClosed(heartbeat func(leaving bool)) {
	host, ok := a.host.(Closing)
	if !ok {
		return
	}
	closed := make(chan struct{})
	go func() { host.AwaitClosed(); close(closed) }()
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	for {
		select {
		case <-closed:
			return
		case <-tick.C:
			heartbeat(false)
		}
	}
}

// sendHeartbeats sends heartbeats until ctx ends or the incarnation is gone.
func (a *agent) sendHeartbeats(ctx context.Context, revoked <-chan struct{}, send func(leaving bool)) {
	var fenced <-chan string
	if f, ok := a.host.(Fenceable); ok {
		fenced = f.Fenced()
	}
	due := wait.Tick(heartbeatInterval)
	for {
		gone, changed := a.registration.gone(a.node.Incarnation)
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
			due = wait.Tick(heartbeatInterval)
			send(false)
		case <-ctx.Done():
			return
		}
	}
}

// releaseAll releases the directories of an incarnation that is gone. It ends no ownership in a journal and deletes
// nothing: that is left to the directory's next host.
func (a *agent) releaseAll(ctx context.Context, acquired []*events.AcquireRequested, log *slog.Logger) {
	var group errgroup.Group
	group.SetLimit(parallelMax)
	for _, r := range acquired {
		group.Go(func() error {
			_, _, err := a.host.Release(ctx, &events.ReleaseRequested{Assignment: r.Assignment, Pool: r.Pool, Path: r.Path})
			if err != nil && ctx.Err() == nil {
				log.Warn("a directory was not let go of in order", "directory", r.Directory, "error", err)
			}
			return nil
		})
	}
	_ = group.Wait() // each has logged its own error
}

// address returns where other sites reach this node. Nodes that share one server report none: the address by which a
// second machine reaches that server may be useless elsewhere.
func (a *agent) address() string {
	if a.bus.Replicas() == 1 {
		return ""
	}
	return redact.URL(a.node.URL)
}
