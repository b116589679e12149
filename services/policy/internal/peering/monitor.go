package peering

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
	"tidemark/services/policy/internal/timeouts"
)

const (
	// leaveBackoffMax is the longest delay between attempts to notify a former peer.
	leaveBackoffMax = time.Hour
	never           = 365 * 24 * time.Hour
)

// Monitor maintains contact with current and former peers. It sends them hellos, answers their hellos and leave
// requests, and records when a peer moves or leaves.
type Monitor struct {
	stateLog *statelog.Log
	node     site.Node
	dialer   peers.Dialer
	log      *slog.Logger
	timeouts timeouts.Timeouts
	contacts *contacts
}

// NewMonitor returns a monitor that contacts no peer before Run.
func NewMonitor(c Config) *Monitor {
	return &Monitor{stateLog: c.StateLog, node: c.Node, dialer: c.Dialer, log: c.Log, timeouts: c.Timeouts, contacts: newContacts()}
}

// Collector returns the metrics of the peers' reachability.
func (m *Monitor) Collector() prometheus.Collector { return m.contacts }

// Handlers returns the handlers for hellos, leave requests and the list of contacts.
func (m *Monitor) Handlers() []rpc.Handler {
	pool := func(r api.Signed) string { return r.Pool }
	return []rpc.Handler{
		api.PeerContacts.Handle(m.peerContacts),
		api.HandleShared(api.SharedHello, pool, m.handleHello),
		api.HandleShared(api.SharedLeave, pool, m.handleLeave),
	}
}

// Run monitors all peers until ctx ends, with one connection to each site however many pools it shares.
func (m *Monitor) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for monitored := []string{}; ; {
		changed := m.stateLog.Fold.Changed(events.StreamPools)
		for _, site := range statelog.Get(m.stateLog, (*state.State).PeerSites) {
			if !slices.Contains(monitored, site) {
				monitored = append(monitored, site)
				wg.Go(func() { m.monitorPeer(ctx, site) })
			}
		}
		if !wait.Receive(ctx, changed) {
			return
		}
	}
}

// monitorPeer contacts the site with the given UUID periodically until ctx ends, and at once when the peerings with
// that site change. For a current peer, it records whether the site is reachable. A former peer is contacted only until
// it has been told of its removal.
func (m *Monitor) monitorPeer(ctx context.Context, site string) {
	leaveAttempts := 0
	for ctx.Err() == nil {
		r := m.relationTo(site)
		delay := never
		switch {
		case r.Peer.URL == "": // no address: only the peer can connect
			m.contacts.forget(site)
		case len(r.Shared) == 0: // a former peer, which only needs the leave requests
			leaveAttempts++
			if leaveAttempts == 1 {
				m.contacts.forget(site)
			}
			m.logVisit(r, m.visit(ctx, r, false))
			delay = retryDelay(leaveAttempts, leaveBackoffMax)
		default:
			leaveAttempts = 0
			err := m.visit(ctx, r, false)
			m.logVisit(r, err)
			m.contacts.update(r.Peer, func(c *contact) { delay = c.recordAttempt(err, time.Now(), m.timeouts) })
		}
		m.awaitChange(ctx, r, jittered(delay))
	}
}

func (m *Monitor) logVisit(r state.Relation, err error) {
	if err != nil {
		m.log.Debug("hello to a peer failed", "site", r.Peer.Site, "error", err)
	}
}

func (m *Monitor) relationTo(site string) state.Relation {
	return statelog.Get(m.stateLog, func(st *state.State) state.Relation { return st.Relation(site, statelog.Now()) })
}

// awaitChange returns when this site's peerings with another site differ from was, or after timeout.
func (m *Monitor) awaitChange(ctx context.Context, was state.Relation, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, stream := range []string{events.StreamPools, events.StreamInstances} {
		wg.Go(func() {
			defer cancel()
			_ = m.stateLog.AwaitIn(ctx, stream, func(st *state.State) bool { // a timeout also leads to a visit
				return !reflect.DeepEqual(st.Relation(was.Site, statelog.Now()), was)
			})
		})
	}
	wg.Wait()
}

// visit connects to another site, sends a hello (the periodic message that announces this site's address and keys), and
// tells the site of any peerings that this site has ended. It returns an error if the site is unreachable.
//
// A hello is addressed to one shared pool. If the site denies it, visit tries the other shared pools. answering is set
// if the visit answers that site's hello, so that the site does not send another hello back.
func (m *Monitor) visit(ctx context.Context, r state.Relation, answering bool) error {
	// Log in with the pairing key (the key for this peer only) if that is the recorded choice. Also try it if the peer's
	// replies contradict the key in use (keyDisputed).
	recorded := r.Peer.DialsWithPairingKey
	r.Peer.DialsWithPairingKey = recorded || m.contacts.get(r.Peer).keyDisputed > 0

	helloAndLeaves := func(ctx context.Context, conn peerConn) error {
		// Record which key worked, unless it is the general site key and that was the recorded choice. Another node may have
		// switched the record to the pairing key since this visit began, and that switch must not be undone.
		if used := conn.relation.Peer.DialsWithPairingKey; used || recorded {
			m.recordLogin(ctx, conn.relation.Peer, used)
		}
		if err := m.exchangeHello(ctx, conn, answering); err != nil {
			return err
		}
		m.sendLeaves(ctx, conn)
		return nil
	}
	for _, pool := range r.Shared {
		r.HelloPool = pool
		if err := m.withConn(ctx, r, helloAndLeaves); !errors.Is(err, errHelloDenied) {
			return err
		}
	}

	// No hello is possible, so only connect and send the leave requests.
	return m.withConn(ctx, r, func(ctx context.Context, conn peerConn) error {
		m.sendLeaves(ctx, conn)
		return nil
	})
}

// errHelloDenied means that a site's NATS server denies a hello for a pool, which the site no longer shares. The
// connection is unusable afterwards.
var errHelloDenied = errors.New("it denies a hello for this pool")

// exchangeHello sends a hello (the periodic contact message) to a peer, and applies the reply: whether the peer reaches
// this site, its key status, its address, and the peerings that it has ended. If answering is set, the hello answers
// one from the peer, and the address is ignored.
//
// It returns nil whenever the peer's site was reached. That includes a site that does not recognise this one as a peer,
// and a site whose policy service is down.
func (m *Monitor) exchangeHello(ctx context.Context, conn peerConn, answering bool) error {
	reply, err := m.sendHello(ctx, conn, answering)
	update := func(f func(*contact)) { m.contacts.update(conn.relation.Peer, f) }
	if rpc.IsNoResponder(err) {
		update(func(c *contact) { c.unanswered++ })
		return nil
	}
	update(func(c *contact) { c.unanswered = 0 })
	switch {
	case peers.Denied(ctx):
		return errHelloDenied
	case errors.As(err, new(notPeerError)):
		// The peer does not know this site. That is normal for a new peering, which one site records before the other.
		// So it counts as a failure only once the time for a join has passed.
		if statelog.Now().Sub(conn.relation.Peer.At) > m.timeouts.Join {
			update(func(c *contact) { c.recordReverse(api.Unreachable, "", err.Error()) })
		}
		return nil
	case err != nil:
		return err
	}

	update(func(c *contact) { c.recordReverse(reply.Back, reply.BackURL, reply.BackError) })
	m.applyKeys(ctx, conn, reply)
	if !answering {
		_, _ = m.recordAddress(ctx, conn.relation, reply.Address) // the result is recorded in the contact
	}
	m.applyEndings(ctx, conn, reply.Ended)
	return nil
}

// withConn connects to a peer for the duration of f. This site has two login keys: its general site key, and a pairing
// key for this peer. If the peer refuses the recorded key, withConn tries the other key, because either site may have
// been restored. In the connection that f gets, relation.Peer.DialsWithPairingKey says which key worked.
func (m *Monitor) withConn(ctx context.Context, r state.Relation, f func(context.Context, peerConn) error) error {
	ctx, cancel := context.WithTimeout(ctx, m.timeouts.Visit)
	defer cancel()
	nc, connCtx, closeConn, err := m.dialer.Visit(ctx, r.Peer, m.node.Site.Name)
	if errors.Is(err, nats.ErrAuthorization) && r.Peer.Auth {
		r.Peer.DialsWithPairingKey = !r.Peer.DialsWithPairingKey
		nc, connCtx, closeConn, err = m.dialer.Visit(ctx, r.Peer, m.node.Site.Name)
	}
	if err != nil {
		return err
	}
	defer closeConn()
	return f(connCtx, peerConn{nc, r})
}
