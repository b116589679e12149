// Package agent is the agent of a service that hosts directories: it sends the service's heartbeats, and runs and
// answers the notifier's acquire and release requests.
//
//	roll call ───► heartbeat ───────────────► notifier
//	control   ───► decode ─► queue of the directory ─► Host ─► answer
//
// A roll call is a request for an immediate heartbeat. An operation, here, is one acquire or release. An incarnation is
// the random identity under which a service is registered; it gets a new one when it restarts or was declared dead.
//
// Invariants:
//
//   - An operation runs at most once in one run of the agent, however often it is delivered. A duplicate waits for the
//     answer, or gets the stored one.
//   - The operations of one directory run one at a time, in order of arrival. Those of different directories run
//     concurrently.
//   - A request for another incarnation is never run. It is answered with fenced, and with the agent's own incarnation
//     in the assignment, so that it is not mistaken for the addressee's answer.
//   - A request that is interrupted because the agent ends is not answered: the notifier answers for an instance that
//     is gone.
//   - An incarnation that is gone never returns. If INSTANCES shows that it was declared dead or replaced, or a
//     directory finds that it was fenced, the agent releases everything. Only then does it announce the service again,
//     as a new incarnation.
//
// # An incarnation
//
//	           registered               gone by the log, or fenced
//	announced ───────────► serving ───────────────────────────────► releasing
//	    ▲                                                               │ all is released
//	    │ no other process has the name                                 ▼
//	    └──────────── a new incarnation ◄──────────────────────────── waiting
//
// A process that was stopped (SIGSTOP, a partition) for longer than the notifier's timeout finds its removal in
// INSTANCES as soon as it continues. If a notifier was wrong, or two disagree, the only cost is that the process
// releases everything and starts over; no directory is open twice. If two processes have one name, the newer keeps it,
// and the older waits until the newer is gone. Otherwise each would end the other forever.
//
// Where the log is replicated, an incarnation takes a lease (package lease) before it is announced, and is also gone
// when it finds the lease revoked. There the older of two processes keeps the name, for as long as it renews.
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

// Host opens and closes directories. The agent never calls it concurrently for one directory.
//
// Both methods are repeated after an uncertain outcome, so both are idempotent. Acquiring a directory that is already
// open in the same role returns its mark. Releasing one that is not open succeeds, quiesced. With Demote the ownership
// is first ended in the journal, whether the directory is open or not. A failed Acquire leaves nothing open. After a
// failed Release the state is uncertain, and the directory is acquired again if it is to stay. A promotion that took
// effect and whose answer was lost is repeated. Errors are answered by their [fault.Code]; ctx ends with the agent.
type Host interface {
	// Acquire opens a directory, and returns the mark at which it starts.
	Acquire(ctx context.Context, r *events.AcquireRequested) (events.Mark, error)
	// Release closes a directory, and returns its last mark, which may be zero unless Demote is set. quiesced means that
	// no work on the directory is in progress any more.
	Release(ctx context.Context, r *events.ReleaseRequested) (mark events.Mark, quiesced bool, err error)
}

// Fenceable is a [Host] that detects by itself that the log refuses its writes.
type Fenceable interface {
	// Fenced returns a channel that delivers each incarnation that was fenced.
	Fenced() <-chan string
}

// Closing is a [Host] whose directories close when the agent ends.
type Closing interface {
	// AwaitClosed returns when no directory is open any more, or at once if the directories are not closing.
	AwaitClosed()
}

const (
	waitingMax = 4096 // requests that wait or run
	answersMax = 8192 // kept for duplicates from a notifier that lags by a whole take-over
)

const (
	heartbeatInterval = time.Second
	leaveTimeout      = 2 * time.Second
)

// Run runs the agent of one service of a node, until ctx ends. node.Incarnation is the ID of the service's first
// registration at the site. Run returns an error if it could not start, or if the stream INSTANCES has a gap.
//
// When Run returns, no call of the Host is running, and the notifier has been told that the service is leaving. The
// service is then fenced. So if its directories close when ctx ends, it must implement [Closing], to finish first.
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
		return a.runIncarnations(ctx)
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

// runIncarnations keeps the service registered at the site until ctx ends. Each registration has a random ID, its
// incarnation. If the site declares an incarnation dead, runIncarnations releases all its directories, waits until no
// other process runs under this node's name, and registers again as a new incarnation.
func (a *agent) runIncarnations(ctx context.Context) error {
	restarting := false // after the first incarnation, a failed announcement is retried
	for {
		log := a.log.With("node", a.node.Name, "incarnation", a.node.Incarnation)
		renewer, err := a.takeLease(ctx, log)
		if err != nil {
			return nil //nolint:nilerr // ctx has ended
		}
		acquired, err := a.runIncarnation(ctx, renewer, log)
		if err != nil && restarting && ctx.Err() == nil {
			log.Warn("not announced", "error", err) // the connection was lost again
			wait.Sleep(ctx, retryDelay)
			continue
		}
		if err != nil || ctx.Err() != nil {
			return err
		}

		restarting = true
		log.Warn("this incarnation was declared dead; releasing all directories", "directories", len(acquired))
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

// runIncarnation serves one incarnation (one registration of the service at the site): it sends heartbeats, renews the
// lease, and runs acquire and release requests. If the incarnation is declared dead, is fenced or loses its lease, it
// returns the directories that may still be open, which the caller must release. If ctx ends, it waits until the
// directories are closed, gives the lease back, and announces that the service is leaving.
func (a *agent) runIncarnation(ctx context.Context, renewer *lease.Renewer, log *slog.Logger) ([]*events.AcquireRequested, error) {
	outer := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	requests := newDispatcher(a.node, a.service, a.host, log)
	defer func() {
		cancel()
		requests.closeAndWait()
	}()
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

	// Stop answering roll calls now, so that no ordinary heartbeat follows the last one, which says that the service is
	// leaving.
	_ = rollCall.Unsubscribe()
	_ = control.Unsubscribe()
	cancel()
	requests.closeAndWait()
	if outer.Err() == nil {
		return requests.acquiredDirectories(), nil
	}
	a.awaitClosed(heartbeat)
	// The lease must end before the last heartbeat, because notifiers take that heartbeat as proof of a clean stop.
	endLease()
	renewer.GiveBack(ctx)
	heartbeat(true)
	// If the last heartbeat is lost, the site notices later that the heartbeats have stopped.
	_ = a.bus.Conn().FlushTimeout(leaveTimeout)
	return nil, nil
}

// heartbeat sends one heartbeat, and reports whether that succeeded.
func (a *agent) heartbeat(leaving bool, renewer *lease.Renewer, log *slog.Logger) (sent bool) {
	err := a.bus.Send(&events.Heartbeat{
		Node: a.node.Name, Service: a.service, Incarnation: a.node.Incarnation, Data: a.node.DataID,
		Traits: a.traits(),
		Lease:  renewer.State(), Leaving: leaving, At: events.InstantOf(time.Now()),
	})
	if err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
		log.Warn("heartbeat not sent", "error", err)
	}
	return err == nil
}

// awaitClosed waits at shutdown until the service has closed its directories. It keeps sending heartbeats meanwhile, so
// that the service is not declared dead and fenced while it is still closing them. It returns at once unless the host
// implements [Closing].
func (a *agent) awaitClosed(heartbeat func(leaving bool)) {
	host, ok := a.host.(Closing)
	if !ok {
		return
	}
	closed := make(chan struct{})
	go func() {
		host.AwaitClosed()
		close(closed)
	}()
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

// sendHeartbeats calls send at each heartbeat interval, until ctx ends or the service's current incarnation (its
// registration at the site) is over. The incarnation is over when the stream INSTANCES records its end, when the
// channel revoked is closed because its lease has ended, or when the host finds that it was fenced.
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

// releaseAll closes the given directories after the service's incarnation (its registration at the site) was declared
// dead. It demotes no directory and deletes nothing: that is left to the directory's next host.
func (a *agent) releaseAll(ctx context.Context, acquired []*events.AcquireRequested, log *slog.Logger) {
	var group errgroup.Group
	group.SetLimit(parallelMax)
	for _, r := range acquired {
		group.Go(func() error {
			_, _, err := a.host.Release(ctx, &events.ReleaseRequested{Assignment: r.Assignment, Pool: r.Pool, Path: r.Path})
			if err != nil && ctx.Err() == nil {
				log.Warn("a directory was not released cleanly", "directory", r.Directory, "error", err)
			}
			return nil
		})
	}
	_ = group.Wait() // each has logged its own error
}

// traits returns what this node announces about itself in heartbeats: its zone, its failure timeout, its protocol
// level, and in a NATS cluster its address. If the site's nodes share one NATS server, no address is announced,
// because the address at which one machine reaches that server may be useless to other sites.
func (a *agent) traits() events.Traits {
	t := events.Traits{
		Zone: a.node.Zone, FailureTimeout: a.node.FailureTimeout, Level: events.LevelNewest,
		Seats: true, Soft: true, PairingKeys: true, Drills: true, Ends: true,
	}
	if a.bus.Replicas() > 1 {
		t.URL = redact.URL(a.node.URL)
		t.Authority = a.node.Authority
	}
	return t
}

// Leasing is a [Host] that serves its directories only while its incarnation's lease is valid.
type Leasing interface {
	// Servers returns nil where the process embeds no NATS server.
	Servers() lease.Servers
	// Leased is called with the lease of each incarnation, before the incarnation acquires anything.
	Leased(*lease.Lease)
}

// takeLease waits until the service's current incarnation (its registration at the site) has its lease, and returns the
// lease's renewer. It fails only if ctx ends. A site with a single NATS server has no leases, so the renewer is nil
// there.
func (a *agent) takeLease(ctx context.Context, log *slog.Logger) (renewer *lease.Renewer, err error) {
	if a.bus.Replicas() == 1 {
		return nil, nil //nolint:nilnil // a nil renewer does nothing
	}
	cfg := lease.Config{Bus: a.bus, Node: a.node.Name, Service: a.service, Incarnation: a.node.Incarnation, Former: a.former, Log: log}
	cfg.FailureTimeout = a.node.FailureTimeout
	host, leasing := a.host.(Leasing)
	if leasing {
		cfg.Servers = host.Servers()
	}
	renewer, err = lease.Take(ctx, cfg, func(rival string) {
		a.reportRival(ctx, log, rival, "the one that was there first")
	})
	if err != nil {
		return nil, fmt.Errorf("take the lease of %s at %s: %w", a.service, a.node.Name, err)
	}
	if leasing {
		host.Leased(renewer.Lease())
	}
	return renewer, nil
}

// awaitAlone returns when no other process runs under this node's name, or with ctx's error. It reports such a process:
// most likely the node's data folder was copied, and both copies run.
func (a *agent) awaitAlone(ctx context.Context, log *slog.Logger) error {
	if rival := a.registration.rival(a.node.Incarnation); rival != "" {
		a.reportRival(ctx, log, rival, "the newer one")
	}
	return a.registration.awaitVacant(ctx, a.node.Incarnation)
}

// eventTimeout bounds the attempt to publish a lifecycle event, on which nothing depends.
const eventTimeout = 5 * time.Second

// reportRival logs and publishes that another process has this node's name. winner describes which process keeps it.
func (a *agent) reportRival(ctx context.Context, log *slog.Logger, rival, winner string) {
	detail := fmt.Sprintf("two processes run as node %s: %s has its directories, and this one waits until that is gone. "+
		"Stop one of them, or start it with another --node and an empty data folder", a.node.Name, winner)
	log.Error("another process has this node's name", "its_incarnation", rival, "detail", detail)
	ctx, cancel := context.WithTimeout(ctx, eventTimeout)
	defer cancel()
	event := &events.LifecycleNoted{
		Node: a.node.Name, What: events.InstanceDuplicated, With: a.service, Detail: detail, At: events.InstantOf(time.Now()),
	}
	if _, err := a.bus.Publish(ctx, events.StreamLifecycle, event); err != nil {
		log.Warn("lifecycle event not published", "error", err)
	}
}
