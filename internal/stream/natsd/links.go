package natsd

import (
	"context"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// knockTimeout bounds the dial that tells a stopped server from a silent one.
const knockTimeout = 500 * time.Millisecond

// linkWatch remembers the servers to which a member has had a route. NATS forgets a server with its last route, and does
// not say why that ended.
type linkWatch struct {
	mu    sync.Mutex
	peers map[string]linkedPeer // by name
}

// linkedPeer is a server that has had a route to this one.
type linkedPeer struct {
	id      string // of the run of the server that told its address
	address string // where it listens for routes
	// While there is no route, at most one of these is set: stopped if the address refuses connections.
	stopped, silent bool
}

// routes returns, by server name, one route (cluster connection) to each server that is connected to this one.
func (m *Member) routes() map[string]*server.RouteInfo {
	byName := map[string]*server.RouteInfo{}
	if all, err := m.srv().Routez(nil); err == nil {
		for _, r := range all.Routes {
			byName[r.RemoteName] = r
		}
	}
	return byName
}

// links reports which other servers are connected to this one. It lists a server that has lost its connection as
// stopped if that server refuses connections or was removed from the cluster, and otherwise as silent. It returns nil
// for a nil member.
func (m *Member) links() *api.Links {
	if m == nil {
		return nil
	}
	routes := m.routes()
	links := &api.Links{Linked: slices.Sorted(maps.Keys(routes))}
	for name, peer := range m.linkWatch.snapshot() {
		switch {
		case routes[name] != nil: // it is listed as linked
		case peer.stopped || slices.Contains(m.removed(), name):
			links.Stopped = append(links.Stopped, name)
		case peer.silent:
			links.Silent = append(links.Silent, name)
		}
	}
	return links
}

func (w *linkWatch) snapshot() map[string]linkedPeer {
	w.mu.Lock()
	defer w.mu.Unlock()
	peers := map[string]linkedPeer{}
	maps.Copy(peers, w.peers)
	return peers
}

// watchLinks finds out why other servers have lost their route (cluster connection) to this one, until ctx ends. It
// remembers each server's address while the server is connected, and dials the address once the route is gone. A server
// that refuses the connection has stopped. Any other is recorded as silent.
func (m *Member) watchLinks(ctx context.Context) {
	for wait.Sleep(ctx, routePingInterval) {
		routes := m.routes()
		peers := m.linkWatch.snapshot()
		m.learnAddresses(ctx, routes, peers)
		for name, peer := range peers {
			peer.stopped = false
			peer.silent = false
			if routes[name] == nil && !slices.Contains(m.removed(), name) {
				knocking, cancel := context.WithTimeout(ctx, knockTimeout)
				peer.stopped = refuses(knocking, peer.address)
				peer.silent = !peer.stopped
				cancel()
			}
			peers[name] = peer
		}
		m.linkWatch.mu.Lock()
		m.linkWatch.peers = peers
		m.linkWatch.mu.Unlock()
	}
}

// learnAddresses records in peers the cluster address of each server that has a route (cluster connection) to this one.
// It asks the servers only if one of them is new or has restarted, which shows in a changed server id.
func (m *Member) learnAddresses(ctx context.Context, routes map[string]*server.RouteInfo, peers map[string]linkedPeer) {
	isNew := func(r *server.RouteInfo) bool { return peers[r.RemoteName].id != r.RemoteID }
	if !slices.ContainsFunc(slices.Collect(maps.Values(routes)), isNew) {
		return
	}
	type answer struct {
		Server struct{ Name, ID string }
		Data   struct{ Cluster server.ClusterOptsVarz }
	}

	answers, _, _ := gather[answer](ctx, m, "$SYS.REQ.SERVER.PING.VARZ", struct{}{}) // the next round asks again
	for _, a := range answers {
		route := routes[a.Server.Name]
		if route == nil {
			continue
		}
		host := a.Data.Cluster.Host
		if host == "" || net.ParseIP(host).IsUnspecified() { // it listens on all addresses
			host = route.IP
		}
		peers[a.Server.Name] = linkedPeer{id: a.Server.ID, address: net.JoinHostPort(host, strconv.Itoa(a.Data.Cluster.Port))}
	}
}
