package link

import (
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

const (
	// checkTimeout bounds each step of a check, beyond checkTrips round trips.
	checkTimeout = 2 * time.Second
	checkTrips   = 8
	// CheckInterval is the least time between the checks that failed requests cause.
	CheckInterval = time.Second
)

// nodes are the nodes of a peer among which a link can choose.
type nodes struct {
	to     address
	prefer func(url string) // makes the next link begin at a node

	mu       sync.Mutex
	checking bool
	checked  time.Time
}

// preferredFirst reorders urls, the addresses of a peer's nodes, so that a preferred node is tried first. A node is
// preferred if [Link.CheckNode] has moved an earlier link to it. list is the peer's comma-separated list of URLs, under
// which that choice is stored.
func (l *Links) preferredFirst(list string, urls []string) []string {
	preferred, _ := l.preferred.Load(list)
	if i := slices.IndexFunc(urls, func(url string) bool { return url == preferred }); i > 0 {
		urls[0], urls[i] = urls[i], urls[0]
	}
	return urls
}

// HasOtherNodes reports whether [Link.CheckNode] can have any effect.
func (k *Link) HasOtherNodes() bool { return k.nodes != nil }

// CheckNode checks in the background that the peer's node to which the link is connected has a quorum. Unless id is
// empty, that node must also reach the host of the directory id. If the node fails the check and another node of the
// peer passes it, the link ends, and the next link tries that other node first. CheckNode does nothing if a check is
// running, or if the last check ended less than interval ago.
func (k *Link) CheckNode(peer events.PeerAdded, id events.DirectoryID, interval time.Duration) {
	n := k.nodes
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.checking || time.Since(n.checked) < interval {
		return
	}
	n.checking = true
	go func() {
		k.checkNode(func(ctx context.Context, w *Wire) bool { return serves(ctx, w, peer, id) })
		n.mu.Lock()
		defer n.mu.Unlock()
		n.checking = false
		n.checked = time.Now()
	}()
}

// checkNode moves the link to another node of the peer, if the present node fails a test and the other node passes it.
// serves is that test, and gets a connection to the node. To move the link, checkNode marks the other node as preferred
// and ends the link, so that its users connect again.
func (k *Link) checkNode(serves func(context.Context, *Wire) bool) {
	step := func(f func(context.Context) bool) bool {
		ctx, cancel := context.WithTimeout(k.Ended, checkTimeout+checkTrips*k.Window.Trip())
		defer cancel()
		return f(ctx)
	}
	here := func(ctx context.Context) bool { return serves(ctx, k.Talk) && serves(ctx, k.Bulk) }
	if step(here) {
		return
	}
	for _, url := range k.nodes.to.urls {
		there := func(ctx context.Context) bool {
			w, err := connect(ctx, k.nodes.to, url)
			if err != nil {
				return false
			}
			defer w.Close()
			return serves(ctx, w)
		}
		isCurrent := url == k.Talk.url && url == k.Bulk.url
		if isCurrent || !step(there) {
			continue
		}
		// The link's own node gets a second check, because an election or a take-over may have just ended.
		if !step(here) && k.Ended.Err() == nil {
			k.nodes.to.log.Info("the link moves to another node")
			k.nodes.prefer(url)
			k.end()
		}
		return
	}
}

// serves reports whether a wire's node has a quorum and, unless id is empty, reaches the host of that directory.
func serves(ctx context.Context, w *Wire, peer events.PeerAdded, id events.DirectoryID) bool {
	var err error
	if peer.SameSite {
		err = bus.ProbeLeader(ctx, w.Conn())
	} else {
		err = api.ProbePeerQuorum(ctx, w.Conn(), peer.PoolThere())
	}
	if err != nil || id == "" {
		return err == nil
	}
	err = api.DirectoryStatus.Do(ctx, api.ToHost(w.Conn(), id), api.Nothing{})
	// Only a timeout counts against the node. Any other error of the status request is ignored.
	return fault.CodeOf(err) != fault.Timeout
}
