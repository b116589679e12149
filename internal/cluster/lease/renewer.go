package lease

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	renewInterval = 500 * time.Millisecond
	// retryInterval is short because a dead node's lease is revoked only when the running nodes renew theirs again.
	retryInterval = 100 * time.Millisecond
)

// Config identifies the incarnation that holds a lease.
type Config struct {
	Bus                        *bus.Bus
	Node, Service, Incarnation string
	// Former is the incarnation that this process had before, if any: its lease has ended here.
	Former  string
	Servers Servers // nil where this process embeds no server
	Log     *slog.Logger
	// FailureTimeout lengthens the wait for a lease that has lapsed.
	FailureTimeout events.FailureTimeout
}

// Renewer takes the lease of one incarnation, renews it, and gives it back.
type Renewer struct {
	cfg     Config
	lease   *Lease
	sent    map[uint64]time.Time // when each attempt was sent; kept while its term lasts
	results chan result

	mu    sync.Mutex // protects state, which only one goroutine changes
	state events.LeaseState
}

// Take waits until the incarnation in cfg (one registration of a service) has the service's lease, or returns ctx's
// error. If another process holds the lease, Take waits until that lease ends or has not been renewed for
// [events.LeaseWait]. It waits even if that process used the same data folder, because a folder can be copied, and the
// other process may still run. If the other lease is being renewed, Take calls rival once with its holder.
func Take(ctx context.Context, cfg Config, rival func(incarnation string)) (*Renewer, error) {
	r := &Renewer{cfg: cfg, lease: New(), sent: map[uint64]time.Time{}, results: make(chan result)}
	r.lease.timeout = cfg.FailureTimeout
	if cfg.Servers != nil {
		r.state.Route = cfg.Servers.Route(ctx)
	}

	var seen Record
	unchangedSince := time.Now()
	reported := false
	for {
		if record, err := Read(ctx, cfg.Bus, cfg.Node, cfg.Service); err == nil {
			ofThisProcess := record.Incarnation == cfg.Incarnation || (cfg.Former != "" && record.Incarnation == cfg.Former)
			vacant := record.Sequence == 0 || record.Ended || ofThisProcess
			if record != seen {
				renewedByRival := !vacant && record.Incarnation == seen.Incarnation
				if renewedByRival && !reported {
					reported = true
					rival(record.Incarnation)
				}
				seen = record
				unchangedSince = time.Now()
			}

			mayTake := vacant || time.Since(unchangedSince) >= events.LeaseWait
			if mayTake && r.renew(ctx, record.Sequence, func() {}) == nil {
				r.state.Taken = r.state.Stored
				return r, nil
			}
		}
		if !wait.Sleep(ctx, retryInterval) {
			return nil, ctx.Err()
		}
	}
}

// Lease returns the lease; nil for a nil Renewer.
func (r *Renewer) Lease() *Lease {
	if r == nil {
		return nil
	}
	return r.lease
}

// State returns the lease state for heartbeats; nil for a nil Renewer.
func (r *Renewer) State() *events.LeaseState {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return new(r.state)
}

func (r *Renewer) change(f func(*events.LeaseState)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f(&r.state)
}

// Keep renews the lease in the background until it is found revoked, or stop is called; both end the lease. heartbeat
// must send a heartbeat with [Renewer.State].
func (r *Renewer) Keep(ctx context.Context, heartbeat func() (sent bool)) (stop func()) {
	if r == nil {
		return func() {}
	}
	// The renewals outlast ctx, because the service still needs its lease while it closes its directories.
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { r.renewLoop(ctx, heartbeat) })
	return func() {
		r.lease.End()
		cancel()
		running.Wait()
	}
}

// renewLoop renews the lease at intervals until ctx ends, or until it finds the lease revoked and ends it. heartbeat is
// called before each renewal, and again after a successful one. After a failed renewal, the loop retries sooner, and
// extends the lease without a renewal if all other NATS servers are down.
func (r *Renewer) renewLoop(ctx context.Context, heartbeat func() (sent bool)) {
	others := watchOthers(r.cfg)
	defer others.stop()
	pace := newPacer(r.cfg.Bus.Conn())
	defer pace.stop()
	pace.await(ctx, time.Now())
	lapsed := false // whether the last log message said that the lease has lapsed
	for ctx.Err() == nil {
		start := time.Now()
		err := r.renew(ctx, r.state.Stored, func() { heartbeat() })
		if errors.Is(err, bus.ErrOvertaken) && !r.catchUp(ctx) {
			r.cfg.Log.Warn("the lease was revoked")
			r.lease.End()
			return
		}
		if err == nil {
			heartbeat() // it shows notifiers that the log accepts writes
		} else {
			r.extendAlone(ctx, others, heartbeat)
		}

		switch good := r.lease.Good(); {
		case good && lapsed:
			r.cfg.Log.Info("the lease is good again")
			lapsed = false
		case !good && !lapsed && ctx.Err() == nil:
			r.cfg.Log.Warn("the lease has lapsed: reads of images that this service owns wait", "error", err)
			lapsed = true
		}

		if err == nil {
			pace.await(ctx, start)
		} else {
			wait.Sleep(ctx, retryInterval-time.Since(start))
		}
	}
}

// renew makes one attempt to store a renewal of the lease, on condition that the lease's latest record has the sequence
// last. It also succeeds if an earlier attempt turns out to have been stored.
//
// The renewed lease counts from the start of the attempt. renew calls announce, which sends a heartbeat, after that
// start and before it publishes. So the notifier service, which revokes leases, can tell from the heartbeat how long
// the lease may last at most, even if it cannot read the stream just then.
func (r *Renewer) renew(ctx context.Context, last uint64, announce func()) error {
	now := time.Now()
	maps.DeleteFunc(r.sent, func(_ uint64, sent time.Time) bool { return now.Sub(sent) > events.LeaseTerm })
	r.change(func(s *events.LeaseState) { s.Attempt++ })
	attempt := r.state.Attempt
	r.sent[attempt] = now
	announce()
	go r.publish(ctx, last, &events.LeaseRenewed{
		Node: r.cfg.Node, Service: r.cfg.Service, Incarnation: r.cfg.Incarnation, Attempt: attempt, At: events.InstantOf(now),
	})

	due := time.After(RequestTimeout)
	for {
		select {
		case res := <-r.results:
			if res.err == nil && (res.attempt == attempt || res.sequence > r.state.Stored) {
				r.recordStored(res.sequence, res.attempt)
				return nil
			}
			if res.attempt == attempt {
				return res.err
			}
		case <-due:
			return bus.ErrNoQuorum
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// result is the log's reply to a renewal.
type result struct {
	attempt, sequence uint64
	err               error
}

// publish sends one renewal, on condition that the lease's latest record has the sequence last, and passes the result
// to [Renewer.renew]. It waits for the reply for as long as the renewal would be valid, even while later attempts run,
// because over a busy link every reply is late.
func (r *Renewer) publish(ctx context.Context, last uint64, f *events.LeaseRenewed) {
	ctx, cancel := context.WithTimeout(ctx, events.LeaseTerm)
	defer cancel()
	sequence, err := r.cfg.Bus.PublishOver(ctx, events.StreamPositions, last, f)
	select {
	case r.results <- result{attempt: f.Attempt, sequence: sequence, err: err}:
	case <-ctx.Done():
	}
}

// recordStored records that the renewal with an attempt number is stored at a sequence. It extends the lease from the
// time at which that attempt was sent, unless that is so long ago that the renewal has already run out.
func (r *Renewer) recordStored(sequence, attempt uint64) {
	r.change(func(s *events.LeaseState) { s.Stored = sequence })
	if sent, lasts := r.sent[attempt]; lasts {
		r.lease.Renewed(sent)
	}
}

// catchUp reads the lease's latest record after a write was refused because that record had changed. Usually the record
// is this renewer's own earlier renewal, whose reply was lost, and catchUp then adopts it. It returns false only if the
// record proves that the lease has ended.
func (r *Renewer) catchUp(ctx context.Context) bool {
	record, err := Read(ctx, r.cfg.Bus, r.cfg.Node, r.cfg.Service)
	switch {
	case err != nil: // a failed read proves nothing
	case record.Supersedes(r.cfg.Incarnation, r.state.Stored):
		return false
	case record.Sequence > r.state.Stored:
		r.recordStored(record.Sequence, record.Attempt)
	}
	return true
}

// GiveBack records in the stream that the lease has ended, so that the service's next process need not wait for the
// lease to expire. The renewals must have been stopped first.
func (r *Renewer) GiveBack(ctx context.Context) {
	if r == nil {
		return
	}
	ctx = context.WithoutCancel(ctx)
	ended := &events.LeaseEnded{Node: r.cfg.Node, Service: r.cfg.Service, Incarnation: r.cfg.Incarnation, At: events.InstantOf(time.Now())}
	_, err := Replace(ctx, r.cfg.Bus, r.state.Stored, ended)
	// A renewal that was in flight when the renewals stopped may have been stored. Retry on top of that record.
	if errors.Is(err, bus.ErrOvertaken) && r.catchUp(ctx) {
		_, err = Replace(ctx, r.cfg.Bus, r.state.Stored, ended)
	}
	if err != nil {
		r.cfg.Log.Info("the lease was not given back, and runs out", "error", err)
	}
}

// Servers is the site's NATS servers, as seen by the one in this process.
type Servers interface {
	// Route returns where this server listens for the others; empty if that is not known.
	Route(ctx context.Context) string
	// OthersDown reports whether every other server was found not to run. route maps a server's name to its address.
	OthersDown(ctx context.Context, route func(name string) string) bool
}

// otherRoutes collects the route addresses of the other nodes from their heartbeats. This node's configured list is not
// enough: it lacks the nodes that joined later.
type otherRoutes struct {
	routes sync.Map // by node
	stop   func()
}

// watchOthers collects from heartbeats the address at which each node's NATS server listens for the other servers (its
// route). The addresses are needed to check whether those servers are down. It collects until the result's stop is
// called, and collects nothing if this process embeds no NATS server.
func watchOthers(cfg Config) *otherRoutes {
	o := &otherRoutes{stop: func() {}}
	if cfg.Servers == nil {
		return o
	}
	sub, err := cfg.Bus.Conn().Subscribe(events.HeartbeatSubjects(cfg.Service), func(m *nats.Msg) {
		fact, _ := events.Unmarshal(m.Data) // the notifier counts invalid heartbeats
		if h, ok := fact.(*events.Heartbeat); ok && h.Lease != nil {
			o.routes.Store(h.Node, h.Lease.Route)
		}
	})
	if err != nil {
		cfg.Log.Warn("the other servers are not known: reads will wait while they are down", "error", err)
		return o
	}
	o.stop = func() { _ = sub.Unsubscribe() } // fails only with the connection
	return o
}

func (o *otherRoutes) route(node string) string {
	known, _ := o.routes.Load(node)
	route, _ := known.(string)
	return route
}

// extendAlone extends a lease that could not be renewed but is still valid, if all other NATS servers of the site are
// down. This is safe because no revocation can be stored without them.
//
// Leases are revoked by notifier services, after a wait. A notifier that uses another server starts that wait again
// when its server is back. But the notifiers that use this server have been waiting all along. So they first get a
// heartbeat with the flag Alone, and the lease is extended only once this server has received it.
func (r *Renewer) extendAlone(ctx context.Context, others *otherRoutes, heartbeat func() (sent bool)) {
	if r.cfg.Servers == nil || !r.lease.Good() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	from := time.Now()
	if !r.cfg.Servers.OthersDown(ctx, others.route) {
		return
	}
	r.change(func(s *events.LeaseState) { s.Alone = true })
	sent := heartbeat()
	r.change(func(s *events.LeaseState) { s.Alone = false })
	if sent && r.cfg.Bus.Conn().FlushWithContext(ctx) == nil {
		r.lease.Alone(from, time.Now())
	}
}
