package policy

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
)

// identifyMax is how many directories a peer is asked about at a time.
const identifyMax = 16

// survey asks all peers of a pool at a time what they have.
func (a *asker) survey(ctx context.Context, pool string, followers bool) []*answer {
	var answers []*answer
	var asking sync.WaitGroup
	for _, peer := range a.askable(pool) {
		got := &answer{peer: peer}
		answers = append(answers, got)
		asking.Go(func() {
			began := time.Now()
			got.has, got.err = a.askShared(ctx, peer, pool, followers)
			got.took = time.Since(began)
		})
	}
	asking.Wait()
	return answers
}

func (a *asker) askShared(ctx context.Context, peer events.PeerAdded, pool string, followers bool) ([]api.SharedDirectory, error) {
	// By its name the connection is for one directory, and for none that there is: it gets the grant of a question
	// like this one, and not those of thousands of directories each time.
	nc, err := a.connect(peer, grants.ConnectionFor("tidemark trees", pool))
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return a.listShared(ctx, nc, peer.PoolThere(), followers)
}

// listShared asks a peer for its directories of a pool. One of the first release does not tell who follows them.
func (a *asker) listShared(ctx context.Context, nc *nats.Conn, pool string, followers bool) ([]api.SharedDirectory, error) {
	ctx, cancel := context.WithTimeout(ctx, a.ledger.timeouts.List)
	defer cancel()
	filter := api.SharedFilter{Pool: pool, Followers: followers}
	has, err := rpc.Call[[]api.SharedDirectory](ctx, nc, api.SharedList(pool), filter)
	if followers && fault.CodeOf(err) == fault.Usage {
		filter.Followers = false
		has, err = rpc.Call[[]api.SharedDirectory](ctx, nc, api.SharedList(pool), filter)
	}
	// Only who may follow something there may have an answer in parts: so it is not asked for at first.
	if fault.CodeOf(err) == fault.Internal {
		return rpc.CallParts[[]api.SharedDirectory](ctx, nc, api.SharedList(pool), filter)
	}
	return has, err
}

// identifyAll asks the peers which directories they mean, where that decides what is followed.
func (a *asker) identifyAll(ctx context.Context, offers []offer) {
	unknown := map[string][]*offered{} // by peer
	for _, o := range offers {
		for i := range o.have {
			if d := &o.have[i]; d.History == "" {
				unknown[d.peer.Peer] = append(unknown[d.peer.Peer], d)
			}
		}
	}
	var asking sync.WaitGroup
	for _, all := range unknown {
		asking.Go(func() { a.identifyAt(ctx, all[0].peer, all) })
	}
	asking.Wait()
}

// identifyAt asks one peer about its directories.
func (a *asker) identifyAt(ctx context.Context, peer events.PeerAdded, all []*offered) {
	nc, err := a.connect(peer, "tidemark question")
	if err != nil {
		for _, d := range all {
			d.err = err
		}
		return
	}
	defer nc.Close()
	var g errgroup.Group
	g.SetLimit(identifyMax)
	for _, d := range all {
		g.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, a.ledger.timeouts.Request)
			defer cancel()
			d.History, d.err = a.historyAt(ctx, nc, peer, d.ID)
			return nil
		})
	}
	_ = g.Wait() // each has its own error
}
