package remote

import (
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/lineage"
	"tidemark/services/policy/internal/state"
)

// courtesyTimeout bounds the questions to peers that a removal can do without.
const courtesyTimeout = 2 * time.Second

// RemovedAt asks a peer which of some directories have been removed by their primaries, and returns those. The
// directories are given by their history IDs, which all copies of a directory share. revived is as in
// [api.SharedFilter].
func (c *Client) RemovedAt(ctx context.Context, peer events.PeerAdded, revived bool, histories ...string) ([]api.SharedDirectory, error) {
	nc, err := c.connect(peer, grants.ConnectionFor("tidemark trees", peer.Pool)) // see listPeer
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.List)
	defer cancel()
	return api.Removals(ctx, api.ToSite(nc), api.SharedFilter{Pool: peer.PoolThere(), Removed: histories, Revived: revived})
}

// ClaimsOf returns the tags of a peer's copy, oldest first.
func (c *Client) ClaimsOf(ctx context.Context, of state.OfferedCopy) ([]events.TagClaimed, error) {
	name := events.DirectoryName{Pool: of.Pool, Path: of.Path}
	nc, err := c.connect(of.Peer, grants.ConnectionFor("tidemark trees", name.String()))
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.List)
	defer cancel()
	history, err := host.RemoteCopy{Conn: nc, Directory: of.ID, Peer: of.Peer, Self: c.self}.History(ctx, lineage.History{})
	return history.Tags, err
}

// EndAt asks the named site, which a replica has been following, whether the directory was removed by its primary.
// history is the ID that all copies of the directory share. It returns the site and time of the removal, or nil if the
// peer reports none within courtesyTimeout.
func (c *Client) EndAt(ctx context.Context, site string, name events.DirectoryName, history string) *events.DirectoryEnd {
	found := make(chan *events.DirectoryEnd, 1) // a channel, because the call may outlast askBriefly
	c.askBriefly(ctx, name.Pool, []string{site}, func(ctx context.Context, peer events.PeerAdded) {
		removed, _ := c.RemovedAt(ctx, peer, false, history) // without an answer, the directory counts as not removed
		select {
		case found <- EndIn(removed, name, history):
		default:
		}
	})
	select {
	case end := <-found:
		return end
	default:
		return nil
	}
}

// EndIn looks for a directory, by path and history ID, in a peer's list of removed directories. It returns the site and
// time of the removal, or nil. The peer's flag Kept is not copied, because each site decides for itself whether to keep
// its copy.
func EndIn(removed []api.SharedDirectory, name events.DirectoryName, history string) *events.DirectoryEnd {
	for _, d := range removed {
		if d.Path == name.Path && d.History == history {
			return &events.DirectoryEnd{Site: d.Ended.Site, At: d.Ended.At}
		}
	}
	return nil
}

// AwaitReplicas waits briefly until the connected replicas of a primary have received all its entries. It is called
// before an empty directory is removed. A replica that missed the removal of the last image would not be empty, so it
// would not be removed automatically, and its operator would have to decide what to do with it.
func (c *Client) AwaitReplicas(ctx context.Context, id events.DirectoryID, name events.DirectoryName) {
	if len(c.addressablePeers(name.Pool)) == 0 {
		return
	}
	here, _ := c.HostStatus(ctx, c.bus.Conn(), id, 0) // after an error the status lists no replicas, so none is awaited
	var sites []string
	for _, r := range here.Replicas {
		if r.State != api.ReplicaSilent && r.State != api.ReplicaDisconnected {
			sites = append(sites, r.Site)
		}
	}
	c.askBriefly(ctx, name.Pool, sites, func(ctx context.Context, peer events.PeerAdded) {
		backoff := wait.Backoff{First: PollInterval, Max: courtesyTimeout / 8}
		for {
			there := c.copyAt(ctx, peer, name, "", 0)
			stillLags := there.Error == "" && there.Role == events.Slave && there.Position.Position < here.Position.Position
			if !stillLags || !wait.Sleep(ctx, backoff.Next()) {
				return
			}
		}
	})
}

// askBriefly calls ask concurrently for each peer of a pool whose name is in sites, and waits for the calls. It returns
// after courtesyTimeout at the latest, even if a call is still connecting.
func (c *Client) askBriefly(ctx context.Context, pool string, sites []string, ask func(context.Context, events.PeerAdded)) {
	ctx, cancel := context.WithTimeout(ctx, courtesyTimeout)
	var wg sync.WaitGroup
	for _, peer := range c.addressablePeers(pool) {
		if slices.Contains(sites, peer.Site) {
			wg.Go(func() { ask(ctx, peer) })
		}
	}
	go func() {
		wg.Wait()
		cancel()
	}()
	<-ctx.Done()
}
