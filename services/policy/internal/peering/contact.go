package peering

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
	"tidemark/services/policy/internal/timeouts"
)

// reverseCheckDelay is the delay before the next hello to a peer that has not yet determined whether it reaches this
// site.
const reverseCheckDelay = 5 * time.Second

// unreachedDelayMax bounds the delay between attempts to reach a peer. Until one succeeds, status calls the peer
// unreachable, and a paused replica calls it unheard.
const unreachedDelayMax = 5 * time.Second

// contact is the known reachability of a peer, in both directions.
type contact struct {
	api.Reach
	site         string    // its name
	failingSince time.Time // zero if the last attempt succeeded
	tries        int       // consecutive failed attempts
	unanswered   int       // consecutive hellos without a responder
	reverse      api.ContactState
	// keyDisputed counts the consecutive replies by which the peer expected another key than the visit's.
	keyDisputed int
	// answering is set while this site answers the peer's hello with a hello of its own.
	answering    bool
	lastHello    events.Instant         // from the peer
	announced    map[string]api.Address // the address that each node of the peer last announced
	addressError string                 // why the newly announced address is not used
}

// recordAttempt records the result of an attempt to reach the peer, and returns the delay before the next attempt. The
// normal delay is Timeouts.Hello. It is shorter after a failure, and while something is unresolved although the peer
// was reached. The peer's state changes as follows, and the changes are counted as failures and recoveries:
//
//	unknown ──reached──► reachable ──fails for Timeouts.ContactLost: a failure──► unreachable ──reached: a recovery──► reachable
//	unknown ──fails for Timeouts.ContactLost: a failure──► unreachable
func (c *contact) recordAttempt(err error, at time.Time, to timeouts.Timeouts) time.Duration {
	if err == nil {
		if c.State == api.Unreachable {
			c.Recoveries++
		}
		c.setState(api.Reachable, at)
		c.Error = ""
		c.failingSince = time.Time{}
		c.tries = 0
		switch {
		case c.unanswered > 0: // its policy service is briefly down
			return retryDelay(c.unanswered, to.Hello)
		case c.keyDisputed > 0: // it expects this site's other login key, which its NATS server will admit in a moment
			return retryDelay(c.keyDisputed, to.Hello)
		case c.reverse == api.ContactUnknown: // it does not know yet whether it reaches this site
			return reverseCheckDelay
		}
		return to.Hello
	}

	if c.failingSince.IsZero() {
		c.failingSince = at
	}
	if c.State != api.Unreachable && at.Sub(c.failingSince) >= to.ContactLost {
		c.Failures++
		c.setState(api.Unreachable, at)
	}
	c.Error = peers.Cause(err)
	c.tries++
	return retryDelay(c.tries, min(to.Hello, unreachedDelayMax))
}

// retryDelay returns the delay after a number of failed attempts.
func retryDelay(tries int, limit time.Duration) time.Duration {
	return wait.Delay(time.Second, limit, tries-1)
}

func (c *contact) setState(st api.ContactState, at time.Time) {
	if c.State != st {
		c.State = st
		c.StateSince = events.InstantOf(at)
	}
}

// recordReverse records whether the peer reports that it reaches this site. If the peer does not, url is the address
// that it tried, and why is its error.
func (c *contact) recordReverse(st api.ContactState, url, why string) {
	c.reverse = st
	c.BackURL = ""
	c.BackError = ""
	if st == api.Unreachable {
		c.BackURL = url
		c.BackError = printable(why)
	}
}

// printable turns text from another site into a single line of bounded length, without control characters.
func printable(text string) string {
	const limit = 500
	words := strings.FieldsFunc(strings.ToValidUTF8(text, "?"), func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
	line := strings.Join(words, " ")
	if len(line) > limit {
		line = strings.ToValidUTF8(line[:limit], "") + "…"
	}
	return line
}

// contacts is the reachability of all peers from this process. It is not part of the state, because another node may
// reach a peer that this one cannot.
type contacts struct {
	mu     sync.Mutex          // protects the fields below; never held during I/O
	byPeer map[string]*contact // by UUID

	reachable, failures, recoveries *prometheus.Desc
}

func newContacts() *contacts {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(prometheus.BuildFQName("tidemark", "policy", name), help, []string{"peer", "site"}, nil)
	}
	return &contacts{
		byPeer:     map[string]*contact{},
		reachable:  desc("peer_reachable", "1 while the peer is reached from here, else 0."),
		failures:   desc("peer_failures_total", "How often contact with the peer was lost."),
		recoveries: desc("peer_recoveries_total", "How often contact with the peer came back."),
	}
}

// update applies f to a peer's contact, and returns a copy of the result.
func (c *contacts) update(peer events.PeerAdded, f func(*contact)) contact {
	c.mu.Lock()
	defer c.mu.Unlock()
	known := c.byPeer[peer.Peer]
	if known == nil {
		known = &contact{State: api.ContactUnknown, site: peer.Site, announced: map[string]api.Address{}}
		c.byPeer[peer.Peer] = known
	}
	f(known)
	seen := *known
	seen.announced = maps.Clone(known.announced)
	return seen
}

// get returns a copy of a peer's contact, which it creates if necessary.
func (c *contacts) get(peer events.PeerAdded) contact { return c.update(peer, func(*contact) {}) }

// forget drops the contact of a site that is no longer a peer.
func (c *contacts) forget(site string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byPeer, site)
}

// Describe implements [prometheus.Collector].
func (c *contacts) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.reachable, c.failures, c.recoveries} {
		out <- d
	}
}

// Collect implements [prometheus.Collector].
func (c *contacts) Collect(out chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, known := range c.byPeer {
		if known.State == api.ContactUnknown {
			continue
		}
		up := 0.0
		if known.State == api.Reachable {
			up = 1
		}
		out <- prometheus.MustNewConstMetric(c.reachable, prometheus.GaugeValue, up, id, known.site)
		out <- prometheus.MustNewConstMetric(c.failures, prometheus.CounterValue, float64(known.Failures), id, known.site)
		out <- prometheus.MustNewConstMetric(c.recoveries, prometheus.CounterValue, float64(known.Recoveries), id, known.site)
	}
}

// peerContacts reports for each peer whether this node reaches the peer, and whether the peer reaches this site. For a
// peer without an address, which is never contacted, it reports when that peer last sent a hello (a periodic contact
// message). It also lists the peers that have ended their peering.
func (m *Monitor) peerContacts(ctx context.Context, _ api.Nothing) (api.Contacts, error) {
	out := api.Contacts{Peers: []api.Contact{}}
	relations, err := statelog.QueryOrStale(ctx, m.stateLog, func(st *state.State, _ bool) (relations []state.Relation, _ error) {
		at := statelog.Now()
		out.Ended = st.EndedPeers()
		for _, site := range st.PeerSites() {
			if r := st.Relation(site, at); len(r.Shared) > 0 {
				relations = append(relations, r)
			}
		}
		return relations, nil
	})
	if err != nil {
		return api.Contacts{}, err
	}

	for _, r := range relations {
		p := r.Peer
		c := api.Contact{
			Peer: p.Peer, Site: p.Site, URL: redact.URL(p.URL), Pools: r.Shared, State: api.ReceivesOnly,
			SiteKeyRefused: p.PairingKeyOnly && m.node.Auth,
		}
		asksJetStream := func(f events.PeerAdded) bool { return f.Direction != events.ReceiveOnly && !f.Confined }
		c.Unconfined = m.node.Auth && slices.ContainsFunc(m.recordsOf(p), asksJetStream)
		known := m.contacts.get(p)
		if p.URL == "" {
			c.LastHello = known.lastHello
		} else {
			c.Reach = known.Reach
			c.Error = cmp.Or(c.Error, prose.Plain(known.addressError))
			c.BackURL = redact.URL(c.BackURL)
		}
		out.Peers = append(out.Peers, c)
	}
	return out, nil
}

// jittered returns between 3/4 and 5/4 of d, so that sites do not all send hellos at once.
func jittered(d time.Duration) time.Duration { return d/4 + wait.Jitter(d) }
