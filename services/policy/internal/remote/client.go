// Package remote queries the peers of a pool, and the hosts of directories, on behalf of the policy service.
package remote

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
	"tidemark/services/policy/internal/timeouts"
)

// PollInterval is how often a host is polled while its status is expected to change.
const PollInterval = 10 * time.Millisecond

// Client queries peers and hosts about their directories. It changes nothing at either site.
type Client struct {
	stateLog *statelog.Log
	bus      *bus.Bus
	dialer   peers.Dialer
	self     string // the UUID of this site
	timeouts timeouts.Timeouts
}

// New returns a client for the site with the UUID self.
func New(l *statelog.Log, b *bus.Bus, dialer peers.Dialer, self string, t timeouts.Timeouts) *Client {
	return &Client{stateLog: l, bus: b, dialer: dialer, self: self, timeouts: t}
}

// addressablePeers returns the peers of a pool that have an address, sorted by name.
func (c *Client) addressablePeers(pool string) []events.PeerAdded {
	addressable := slices.DeleteFunc(c.stateLog.PeersOf(pool), func(peer events.PeerAdded) bool { return peer.URL == "" })
	slices.SortFunc(addressable, func(a, b events.PeerAdded) int { return strings.Compare(a.Site, b.Site) })
	return addressable
}

// connect opens a short-lived NATS connection, with the given connection name, to a peer. The connection does not
// reconnect, and the caller must close it.
func (c *Client) connect(peer events.PeerAdded, name string) (*nats.Conn, error) {
	url, options, err := c.dialer.Route(peer)
	if err != nil {
		return nil, err
	}
	options = append(options, peers.Detours(peer)...)
	options = append(options, nats.Name(name), nats.Timeout(c.timeouts.Request), nats.NoReconnect())
	nc, err := peers.Reach(c.dialer.Pin(peer), url, options...)
	if err != nil {
		refused := peers.ClassifyDialError(err, "the key of this site")
		return nil, fault.New(refused.Code, "%s: %s", redact.URL(peer.URL), peers.Cause(refused))
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.timeouts.Request/2)
	defer cancel()
	detour.Settle(ctx, nc)
	return nc, nil
}

// afterConnect returns the context for the few requests that follow a new connection to a peer. began is when
// connecting started. The timeout is the normal request timeout plus the time that connecting took, up to twice the
// normal timeout. The requests need about as many round trips as connecting did, so this gives a slow link enough time
// without lengthening the wait for a dead site.
func (c *Client) afterConnect(ctx context.Context, began time.Time) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, c.timeouts.Request+min(time.Since(began), c.timeouts.Request))
}

// PeerCopies queries all addressable peers concurrently for their copies of a directory. openTimeout is how long to
// wait for a copy that has no host or is not open.
func (c *Client) PeerCopies(ctx context.Context, id events.DirectoryID, name events.DirectoryName, openTimeout time.Duration) []api.PeerCopy {
	addressable := c.addressablePeers(name.Pool)
	copies := make([]api.PeerCopy, len(addressable))
	here, _ := c.HostStatus(ctx, c.bus.Conn(), id, 0) // on error the history ID is unknown, so any directory of this name matches
	var wg sync.WaitGroup
	for i, peer := range addressable {
		wg.Go(func() {
			copies[i] = c.copyAt(ctx, peer, name, here.History, openTimeout)
		})
	}
	wg.Wait()
	return copies
}

// copyAt asks a peer about its copy of the named directory. A failure is reported in the result's Error. history is the
// ID that all copies of the directory share, and tells a namesake apart. If it is empty, any directory of that name
// counts. openTimeout is how long to wait for a copy that is not open.
func (c *Client) copyAt(ctx context.Context, peer events.PeerAdded, name events.DirectoryName,
	history string, openTimeout time.Duration,
) api.PeerCopy {
	result := api.PeerCopy{Site: peer.Site, URL: redact.URL(peer.URL), RemotePool: peer.RemotePool}
	if err := c.describeCopy(ctx, &result, peer, name, history, openTimeout); err != nil {
		result.Error = prose.Of(err)
	}
	return result
}

// describeCopy asks a peer about its directory of a name, and fills in result: the role, whether a promotion is under
// way, and the position of a replica or of a replaced primary. After an error, result has what was learned until then.
// If the peer has no such directory, result is unchanged.
//
// history, unless empty, is the ID that all copies of the local directory share. If the peer's directory has another
// ID, it is a namesake, and result.Other is set. openTimeout is how long to wait for a replica that is not open.
func (c *Client) describeCopy(ctx context.Context, result *api.PeerCopy, peer events.PeerAdded, name events.DirectoryName,
	history string, openTimeout time.Duration,
) error {
	began := time.Now()
	nc, err := c.connect(peer, grants.ConnectionFor("tidemark promote", peer.There(name).String()))
	if err != nil {
		return err
	}
	defer nc.Close()
	ctx, cancel := c.afterConnect(ctx, began)
	defer cancel()

	d, err := api.ResolveAt(ctx, nc, peer, name)
	if fault.CodeOf(err) == fault.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	result.Role = d.Role
	result.Promoting = d.Promoting
	result.Drill = d.DrillSince != 0

	if history != "" {
		at := host.RemoteCopy{Conn: nc, Directory: d.ID, Peer: peer, Self: c.self}
		theirs, err := at.Identity(ctx)
		result.Unserved = err != nil // the site answers, but none of its nodes has the copy open
		result.Other = err == nil && theirs != "" && theirs != history
		if result.Other {
			return nil
		}
	}

	if d.Role == events.Master && !result.Unserved {
		// A primary that does not answer counts as not replaced, because it may take writes.
		status, _ := api.DirectoryStatus.Call(ctx, api.ToHost(nc, d.ID), api.Nothing{})
		if status.Replaced != nil {
			result.Replaced = true
			result.Position = status.Position
		}
	}
	if d.Role == events.Master || d.Promoting {
		return nil
	}
	status, err := c.HostStatus(ctx, nc, d.ID, openTimeout)
	result.Position = status.Position
	return err
}

// HostStatus requests the status of a directory from its host, at the site that nc is connected to. It fails if no host
// has the copy open, because the status then has no position. A host may just be opening the copy or handing it over,
// so the request is repeated for up to openTimeout. Zero means a single attempt.
func (c *Client) HostStatus(ctx context.Context, nc *nats.Conn, id events.DirectoryID, openTimeout time.Duration) (api.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Request)
	defer cancel()
	tick := time.NewTicker(PollInterval)
	defer tick.Stop()
	deadline := time.Now().Add(openTimeout)
	var lastErr error
	for {
		status, err := api.DirectoryStatus.Call(ctx, api.ToHost(nc, id), api.Nothing{})
		switch {
		case err == nil && status.Stream != "": // only an open copy names its journal's stream
			return status, nil
		case err == nil:
			err = fault.New(fault.NotReady, "the copy is not open (%s): %s", status.State, cmp.Or(status.Error, "try again"))
		case ctx.Err() != nil && lastErr != nil:
			return status, lastErr // more informative than the timeout
		case !rpc.IsNoResponder(err) && fault.CodeOf(err) != fault.NotReady: // otherwise the host is starting or stopping
			return status, err
		}
		if time.Now().After(deadline) {
			return status, err
		}
		lastErr = err
		if !wait.Receive(ctx, tick.C) {
			return status, err
		}
	}
}

// ResolveHistory asks the peers which directory a new or resynced replica of a name should follow. It returns that
// directory's history ID, which all its copies share. from is the site that the operator has chosen, or "". An empty
// result means that no particular directory is chosen; see [state.ChooseHistory]. If from is empty and at most one peer
// can be followed, there is no choice, so it returns "" without a request.
func (c *Client) ResolveHistory(ctx context.Context, name events.DirectoryName, from string) (history string, err error) {
	addressable := c.addressablePeers(name.Pool)
	if from == "" && len(addressable) < 2 {
		return "", nil
	}
	return state.ChooseHistory(name, from, c.queryHistoryIDs(ctx, name, addressable))
}

// queryHistoryIDs queries peers concurrently for the history ID of their directory with the given name. It omits peers
// that have no such directory. Peers that fail are included, with Err set.
func (c *Client) queryHistoryIDs(ctx context.Context, name events.DirectoryName, addressable []events.PeerAdded) []state.PeerDirectory {
	found := make([]state.PeerDirectory, len(addressable))
	var wg sync.WaitGroup
	for i, peer := range addressable {
		wg.Go(func() {
			history, err := c.identify(ctx, peer, name)
			found[i] = state.PeerDirectory{Site: peer.Site, History: history, Err: err}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(found, func(n state.PeerDirectory) bool { return fault.CodeOf(n.Err) == fault.NotFound })
}

// identify returns the history ID of a peer's directory with the given name.
func (c *Client) identify(ctx context.Context, peer events.PeerAdded, name events.DirectoryName) (history string, err error) {
	began := time.Now()
	nc, err := c.connect(peer, "tidemark question")
	if err != nil {
		return "", err
	}
	defer nc.Close()
	ctx, cancel := c.afterConnect(ctx, began)
	defer cancel()
	d, err := api.ResolveAt(ctx, nc, peer, name)
	if err != nil {
		return "", err
	}
	return c.historyAt(ctx, nc, peer, d.ID)
}

// historyAt returns the history ID of a directory at a peer.
func (c *Client) historyAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, id events.DirectoryID) (history string, err error) {
	history, err = host.RemoteCopy{Conn: nc, Directory: id, Peer: peer, Self: c.self}.Identity(ctx)
	if err == nil && history == "" {
		err = fault.New(fault.NotReady, "its copy is empty")
	}
	return history, err
}

// identifyMax limits the concurrent history requests to one peer.
const identifyMax = 16

// ListPool asks all peers of a pool that have an address for their directories, concurrently. It returns one listing
// for each peer, with the reply or the error. If followers is set, each directory also names the sites that follow it.
func (c *Client) ListPool(ctx context.Context, pool string, followers bool) []*state.Listing {
	var listings []*state.Listing
	var wg sync.WaitGroup
	for _, peer := range c.addressablePeers(pool) {
		got := &state.Listing{Peer: peer}
		listings = append(listings, got)
		wg.Go(func() {
			began := time.Now()
			got.Directories, got.Err = c.listPeer(ctx, peer, pool, followers)
			got.Took = time.Since(began)
		})
	}
	wg.Wait()
	return listings
}

// listPeer connects to one peer, and requests its directories of a shared pool. If followers is set, each directory
// also names the sites that follow it.
func (c *Client) listPeer(ctx context.Context, peer events.PeerAdded, pool string, followers bool) ([]api.SharedDirectory, error) {
	// The peer gives a connection permissions for the directory in the connection's name. This name has only the pool, and
	// so matches no directory. The connection thus gets only the permission to list, instead of permissions for perhaps
	// thousands of directories at each poll.
	nc, err := c.connect(peer, grants.ConnectionFor("tidemark trees", pool))
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return c.listShared(ctx, nc, peer.PoolThere(), followers)
}

// listShared requests the directories of a pool from the peer that nc is connected to. If followers is set, it also
// asks which sites follow each directory.
func (c *Client) listShared(ctx context.Context, nc *nats.Conn, pool string, followers bool) ([]api.SharedDirectory, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.List)
	defer cancel()
	filter := api.SharedFilter{Pool: pool, Followers: followers}
	directories, err := api.SharedList.At(pool).Call(ctx, api.ToSite(nc), filter)
	// The list may be too large for one message, so ask for a reply in parts. That is only the fallback, because it
	// requires the permission to follow a directory at the peer.
	if fault.CodeOf(err) == fault.Internal {
		return api.SharedList.At(pool).Call(ctx, api.ToSite(nc).Taking(), filter)
	}
	return directories, err
}

// IdentifyOffers completes offers, the directories that peers have listed. For each directory that lacks its history ID
// (the ID that all its copies share), it asks the peer, and stores the ID or the error in place.
func (c *Client) IdentifyOffers(ctx context.Context, offers []state.Offer) {
	unknown := map[string][]*state.OfferedCopy{} // by peer
	for _, o := range offers {
		for i := range o.Copies {
			if d := &o.Copies[i]; d.History == "" {
				unknown[d.Peer.Peer] = append(unknown[d.Peer.Peer], d)
			}
		}
	}
	var wg sync.WaitGroup
	for _, all := range unknown {
		wg.Go(func() { c.identifyAt(ctx, all[0].Peer, all) })
	}
	wg.Wait()
}

// identifyAt asks one peer for the history ID (the ID that all copies of a directory share) of each of its directories
// in all. It stores each ID or error in that directory's entry.
func (c *Client) identifyAt(ctx context.Context, peer events.PeerAdded, all []*state.OfferedCopy) {
	nc, err := c.connect(peer, "tidemark question")
	if err != nil {
		for _, d := range all {
			d.Err = err
		}
		return
	}
	defer nc.Close()
	var g errgroup.Group
	g.SetLimit(identifyMax)
	for _, d := range all {
		g.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, c.timeouts.Request)
			defer cancel()
			d.History, d.Err = c.historyAt(ctx, nc, peer, d.ID)
			return nil
		})
	}
	_ = g.Wait() // each directory records its own error
}
