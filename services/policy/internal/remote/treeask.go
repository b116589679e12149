package remote

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/policy/internal/state"
)

// identifyMax limits the concurrent history requests to one peer.
const identifyMax = 16

// ListPool lists a pool at all its addressable peers concurrently.
func (a *Client) ListPool(ctx context.Context, pool string, followers bool) []*state.Listing {
	var listings []*state.Listing
	var wg sync.WaitGroup
	for _, peer := range a.addressablePeers(pool) {
		got := &state.Listing{Peer: peer}
		listings = append(listings, got)
		wg.Go(func() {
			began := time.Now()
			got.Directories, got.Err = a.listPeer(ctx, peer, pool, followers)
			got.Took = time.Since(began)
		})
	}
	wg.Wait()
	return listings
}

func (a *Client) listPeer(ctx context.Context, peer events.PeerAdded, pool string, followers bool) ([]api.SharedDirectory, error) {
	// The connection's name restricts it to a single, nonexistent directory. It thus gets only the grant for listing, not
	// the grants of thousands of directories each time.
	nc, err := a.connect(peer, grants.ConnectionFor("tidemark trees", pool))
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return a.listShared(ctx, nc, peer.PoolThere(), followers)
}

// listShared requests a peer's directories of a pool. Release 0.1.0 rejects a request for followers, which is then
// repeated without them.
func (a *Client) listShared(ctx context.Context, nc *nats.Conn, pool string, followers bool) ([]api.SharedDirectory, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeouts.List)
	defer cancel()
	filter := api.SharedFilter{Pool: pool, Followers: followers}
	has, err := rpc.Call[[]api.SharedDirectory](ctx, nc, api.SharedList(pool), filter)
	if followers && fault.CodeOf(err) == fault.Usage {
		filter.Followers = false
		has, err = rpc.Call[[]api.SharedDirectory](ctx, nc, api.SharedList(pool), filter)
	}
	// A reply in parts requires permission to follow a directory there, so it is only the fallback.
	if fault.CodeOf(err) == fault.Internal {
		return rpc.CallParts[[]api.SharedDirectory](ctx, nc, api.SharedList(pool), filter)
	}
	return has, err
}

// IdentifyOffers requests the histories that the offers lack from their peers.
func (a *Client) IdentifyOffers(ctx context.Context, offers []state.Offer) {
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
		wg.Go(func() { a.identifyAt(ctx, all[0].Peer, all) })
	}
	wg.Wait()
}

// identifyAt requests the histories of directories from one peer.
func (a *Client) identifyAt(ctx context.Context, peer events.PeerAdded, all []*state.OfferedCopy) {
	nc, err := a.connect(peer, "tidemark question")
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
			ctx, cancel := context.WithTimeout(ctx, a.timeouts.Request)
			defer cancel()
			d.History, d.Err = a.historyAt(ctx, nc, peer, d.ID)
			return nil
		})
	}
	_ = g.Wait() // each directory records its own error
}
