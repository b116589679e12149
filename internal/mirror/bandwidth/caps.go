// Package bandwidth keeps what a site receives from a peer below that peer's cap
// (docs/internals/adr/0062-one-cap-for-a-peer.md).
//
// Each node has two lanes for a peer, one for feeds and one for syncs. It tells the other nodes what they use, and gives
// each its fair share of the cap, plus what the site's other lanes leave of theirs.
package bandwidth

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
)

const (
	// SyncShare is the part of a cap, or of a link, that feeds cannot take from syncs.
	SyncShare = 0.25
	// interval is how often a node measures its use, and reportLifetime how long the others believe its report.
	interval       = 250 * time.Millisecond
	reportLifetime = 2 * time.Second
	// idleRate is the use, in bytes per second, below which a node reports nothing.
	idleRate = 256
)

// rates are bytes per second.
type rates struct {
	Feeds float64 `json:"feeds"`
	Syncs float64 `json:"syncs"`
}

// report is what a node receives from a peer.
type report struct {
	Node string `json:"node"`
	Peer string `json:"peer"` // its UUID
	Used rates  `json:"used"`
	// Queued is how many of its feeds have more to send.
	Queued int64 `json:"queued,omitempty"`
	at     time.Time
}

// demand is what a lane uses, and for how many shares it counts.
type demand struct{ used, shares float64 }

func (r report) feeds() demand { return demand{used: r.Used.Feeds, shares: float64(max(r.Queued, 1))} }
func (r report) syncs() demand { return demand{used: r.Used.Syncs, shares: 1} }

// allot returns the rates at which this node may receive feeds and syncs from a peer. limit is the peer's bandwidth cap
// for the whole site, in bytes per second. own reports what this node currently receives from the peer, and others what
// the site's other nodes receive.
func allot(limit float64, own report, others []report) rates {
	all := own.Used
	for _, r := range others {
		all.Feeds += r.Used.Feeds
		all.Syncs += r.Used.Syncs
	}
	// Each kind of traffic gets the cap less what the other kind uses, but the other kind counts only up to its share.
	forFeeds := limit - min(all.Syncs, limit*SyncShare)
	forSyncs := limit - min(all.Feeds, limit*(1-SyncShare))
	return rates{
		Feeds: fairShare(forFeeds, own.feeds(), lists.Map(others, report.feeds)),
		Syncs: fairShare(forSyncs, own.syncs(), lists.Map(others, report.syncs)),
	}
}

// fairShare returns how much of the bandwidth total this node may use. own is this node's demand, and others are the
// demands of the other nodes. A demand has a node's current use, and its weight as a number of shares. Each other node
// gets what it uses, but at most its weighted part of what is left. The lightest users are counted first, so that the
// bandwidth which they leave goes to the remaining nodes. This node gets the rest.
func fairShare(total float64, own demand, others []demand) float64 {
	shares := own.shares
	for _, other := range others {
		shares += other.shares
	}
	slices.SortFunc(others, func(a, b demand) int { return cmp.Compare(a.used/a.shares, b.used/b.shares) })
	for _, other := range others {
		total -= min(other.used, total*other.shares/shares)
		shares -= other.shares
	}
	return total
}

// Caps holds the lanes of one node.
type Caps struct {
	node   string
	limits func() map[string]uint64

	mu    sync.Mutex
	peers map[string]*peerLanes // by UUID
}

type peerLanes struct {
	feeds, syncs *Lane
	used         rates
	others       map[string]report // by node
}

// New returns the lanes of a node. limits returns the caps, by the UUIDs of the peers that have one.
func New(node string, limits func() map[string]uint64) *Caps {
	return &Caps{node: node, limits: limits, peers: map[string]*peerLanes{}}
}

// Lanes returns the two rate limiters for what this node receives from a peer, one for feeds and one for syncs. peer is
// the peer's UUID. The limiters outlast the connections to that peer. If c is nil, both are nil, which means no limit.
func (c *Caps) Lanes(peer string) (feeds, syncs *Lane) {
	if c == nil {
		return nil, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.peers[peer] == nil {
		limit := float64(c.limits()[peer])
		c.peers[peer] = &peerLanes{feeds: NewLane(limit), syncs: NewLane(limit), others: map[string]report{}}
	}
	return c.peers[peer].feeds, c.peers[peer].syncs
}

// Run keeps this node's rate limits at its fair part of each peer's bandwidth cap, until ctx ends. changed must be
// notified when the caps change.
func (c *Caps) Run(ctx context.Context, nc *nats.Conn, changed *wait.Signal) error {
	for ctx.Err() == nil {
		next := changed.Watch()
		// While no peer has a cap, just wait for a change. That spares the node a timer, and also the subscription to the
		// other nodes' reports, which a NATS server that the operator runs may not permit.
		if _, capped := c.adjust(); !capped {
			wait.Receive(ctx, next)
		} else if err := c.share(ctx, nc); err != nil {
			return err
		}
	}
	return nil
}

// share periodically recomputes this node's rate limits, and exchanges reports of bandwidth use with the site's other
// nodes. It returns when ctx ends, or when no peer has a bandwidth cap any more.
func (c *Caps) share(ctx context.Context, nc *nats.Conn) error {
	sub, err := nc.Subscribe(events.BandwidthSubject, func(msg *nats.Msg) {
		var r report
		if json.Unmarshal(msg.Data, &r) == nil {
			c.record(r)
		}
	})
	if err != nil {
		return fmt.Errorf("listen to the other nodes' use of bandwidth: %w", err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	for range wait.Every(ctx, interval) {
		reports, capped := c.adjust()
		if !capped {
			break
		}
		for _, r := range reports {
			data, _ := json.Marshal(r)                    // the rates are finite
			_ = nc.Publish(events.BandwidthSubject, data) // the next report replaces a lost one
		}
	}
	return nil
}

// record stores another node's report of how much it receives from a peer. It ignores this node's own reports, and
// peers for which this node has no lanes.
func (c *Caps) record(r report) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.peers[r.Peer]; p != nil && r.Node != c.node {
		r.at = time.Now()
		p.others[r.Node] = r
	}
}

// adjust measures what this node receives from each peer, and sets the rate limits for that peer to this node's fair
// part of the peer's bandwidth cap. It returns the reports of use to send to the other nodes, which leave out idle
// peers, and whether any peer has a cap.
func (c *Caps) adjust() (reports []report, capped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	limits := c.limits()
	for peer, p := range c.peers {
		p.used = rates{Feeds: p.feeds.measure(p.used.Feeds), Syncs: p.syncs.measure(p.used.Syncs)}
		maps.DeleteFunc(p.others, func(_ string, r report) bool { return time.Since(r.at) > reportLifetime })
		own := report{Node: c.node, Peer: peer, Used: p.used, Queued: p.feeds.queued.Load()}
		allowed := allot(float64(limits[peer]), own, slices.Collect(maps.Values(p.others)))
		p.feeds.setRate(allowed.Feeds)
		p.syncs.setRate(allowed.Syncs)
		if p.used.Feeds+p.used.Syncs > idleRate {
			reports = append(reports, own)
		}
	}
	return reports, len(limits) > 0
}
