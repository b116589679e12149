package journal

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/lineage"
)

const (
	// startConcurrency bounds the requests to one peer about one pool: 2,000 directories take 32 round trips.
	startConcurrency = 64
	// startRetryInterval is the pause before a peer whose services are just starting is asked again.
	startRetryInterval = 100 * time.Millisecond
)

// startQuery asks all rx-tx peers for their histories, once after the service has started, and for at most
// Timeouts.PeerRequest. It does not wait for the directories here, so one that opens late finds its answer too.
type startQuery struct {
	deps    Deps
	peers   *peers.Peers
	context func() context.Context // of the service

	once    sync.Once
	pools   map[string][]*peerAnswer
	expired <-chan struct{}
	offline atomic.Bool // a peer could not even be dialed
	// unresolved counts the peers whose lookups have not ended, or ended only after the query.
	unresolved atomic.Int32
}

// peerAnswer is what one peer says about one pool.
type peerAnswer struct {
	peer   events.PeerAdded
	listed chan struct{}          // closed once byPath is final
	byPath map[string]*copyAnswer // empty if the peer gave no list
	conn   *nats.Conn             // likewise nil; it stays open for siteStartMax
}

// copyAnswer is what a peer says about one directory.
type copyAnswer struct {
	id      string // of its history
	done    chan struct{}
	history lineage.History // zero unless it has a promotion that replaces a primary
}

// await waits until the peers have said whether they have taken over a directory, and tells its opening. The peers are
// asked for their histories only once after the service's start, by the first call. await returns when all peers have
// answered or failed, or when the query's timeout has passed.
func (q *startQuery) await(ctx context.Context, od *openDirectory) {
	name := od.Dir.Name
	q.once.Do(q.start)
	arrives := func(c <-chan struct{}) bool {
		select {
		case <-c:
		case <-q.expired:
		case <-ctx.Done():
		}
		return wait.Fired(c)
	}
	for _, a := range q.pools[name.Pool] {
		if !arrives(a.listed) {
			continue
		}
		answer := a.byPath[name.Path]
		if answer != nil && arrives(answer.done) && len(answer.history.Tags) > 0 {
			od.noteHistory(ctx, a.peer, answer.history)
		}
		there := cmp.Or(answer, &copyAnswer{}).id
		if id := od.Store.Identity().History; a.conn != nil && there != id {
			od.noteRemoval(ctx, a.peer, there, q.removals(ctx, a, id))
		}
	}
}

// removals asks a peer that has no copy of a history whether it has removed one. It returns nil if the request fails.
func (q *startQuery) removals(ctx context.Context, a *peerAnswer, history string) []api.SharedDirectory {
	ctx, cancel := context.WithTimeout(ctx, q.deps.Timeouts.PeerRequest)
	defer cancel()
	all, _ := api.RemovedAt(ctx, a.conn, a.peer, history) // splitBrainWatch asks again
	return all
}

// start asks all peers at once, in the background. The query expires when all have answered, or at the timeout.
func (q *startQuery) start() {
	ctx, cancel := context.WithTimeout(q.context(), q.deps.Timeouts.PeerRequest)
	q.pools = map[string][]*peerAnswer{}
	q.expired = ctx.Done()
	var asking sync.WaitGroup
	for _, pool := range q.peers.Pools() {
		for _, peer := range successors(q.peers, pool) {
			a := &peerAnswer{peer: peer, listed: make(chan struct{}), byPath: map[string]*copyAnswer{}}
			q.pools[pool] = append(q.pools[pool], a)
			asking.Go(func() {
				if err := q.ask(ctx, a); err != nil {
					q.deps.Log.Info("a peer could not be asked whether it has taken over", "site", peer.Site, "pool", pool, "error", err)
				}
			})
		}
	}
	go func() {
		asking.Wait()
		cancel()
	}()
}

// lacksNetwork tells a machine without a route or a name server from a peer that is down.
func lacksNetwork(err error) bool {
	_, unresolved := errors.AsType[*net.DNSError](err)
	return unresolved || errors.Is(err, syscall.ENETUNREACH)
}

// wasOffline reports whether the query has lacked a route or a name server.
func (q *startQuery) wasOffline() bool { return q.offline.Load() || q.unresolved.Load() > 0 }

// dialOnceOnline repeats dial while the machine lacks a network, as during its boot, until ctx ends. Any other error,
// such as a peer's refusal, is returned at once.
func (q *startQuery) dialOnceOnline(ctx context.Context, dial func(*net.Dialer) (*nats.Conn, error)) (*nats.Conn, error) {
	// A name lookup that hangs also means that the machine is offline, but its error would come too late for wasOffline.
	// So the peer counts as unresolved until the lookup ends, and stays so if ctx has ended by then. The dialer calls
	// Control once it has an address.
	q.unresolved.Add(1)
	resolved := sync.OnceFunc(func() {
		if ctx.Err() == nil {
			q.unresolved.Add(-1)
		}
	})
	defer resolved()
	dialer := &net.Dialer{Timeout: q.deps.Timeouts.PeerRequest, Control: func(string, string, syscall.RawConn) error {
		resolved()
		return nil
	}}

	for {
		conn, err := dial(dialer)
		if !lacksNetwork(err) {
			return conn, err
		}
		q.offline.Store(true)
		if !wait.Sleep(ctx, startRetryInterval) {
			return conn, err
		}
	}
}

// ask connects to the peer a.peer, lists its directories in the pool, and reads the history of each one, to learn
// whether the peer has replaced this site as primary. It stores the answers in a, and closes each channel in a as soon
// as that part is final.
func (q *startQuery) ask(ctx context.Context, a *peerAnswer) error {
	listed := sync.OnceFunc(func() { close(a.listed) })
	defer listed()
	options, err := q.deps.Dialer.Options(a.peer)
	if err != nil {
		return err
	}
	ignoreErrors := func(*nats.Conn, *nats.Subscription, error) {} // splitBrainWatch reports them
	options = append(options, nats.Name("tidemark watch of "+q.deps.Node.Site.Name), nats.NoReconnect(),
		nats.Timeout(q.deps.Timeouts.PeerRequest), nats.ErrorHandler(ignoreErrors))
	conn, err := q.dialOnceOnline(ctx, func(dialer *net.Dialer) (*nats.Conn, error) {
		withDialer := func(o *nats.Options) error {
			o.Dialer = dialer
			return nil
		}
		return peers.Reach(q.deps.Dialer.Pin(a.peer), a.peer.URL, append(options, withDialer)...)
	})
	if err != nil {
		return err
	}
	go func() { // directories that open late ask for their removals
		wait.Sleep(q.context(), siteStartMax)
		conn.Close()
	}()

	list, err := sharedDirectories(ctx, conn, a.peer)
	for rpc.IsNoResponder(err) && wait.Sleep(ctx, startRetryInterval) {
		list, err = sharedDirectories(ctx, conn, a.peer)
	}
	if err != nil {
		return err
	}
	a.conn = conn
	answers := make([]copyAnswer, len(list))
	for i, there := range list {
		answers[i] = copyAnswer{id: there.History, done: make(chan struct{})}
		a.byPath[there.Path] = &answers[i]
	}
	listed()

	var group errgroup.Group
	group.SetLimit(startConcurrency)
	for i, there := range list {
		group.Go(func() error {
			defer close(answers[i].done)
			answers[i].history = q.replacingHistory(ctx, conn, there.Directory)
			return nil
		})
	}
	return group.Wait()
}

// replacingHistory returns the history of a peer's copy, with its newest tags, if one of those tags is a promotion that
// replaces a primary. Otherwise, or if the request fails, it returns the zero value. If the peer is the directory's
// primary but no service there answers yet, it retries until ctx ends.
func (q *startQuery) replacingHistory(ctx context.Context, conn *nats.Conn, there api.Directory) lineage.History {
	for {
		h, err := api.HistoryRead.Call(ctx, api.ToHost(conn, there.ID), api.HistoryRequest{Site: q.deps.Node.Site.UUID})
		if slices.ContainsFunc(h.Tags, func(t events.TagClaimed) bool { return t.Note().Replaces }) {
			return lineage.History{ID: h.History, Tags: h.Tags, End: h.End}
		}
		hostIsStarting := rpc.IsNoResponder(err) && there.Role == events.Master
		if !hostIsStarting || !wait.Sleep(ctx, startRetryInterval) {
			return lineage.History{}
		}
	}
}

// successors returns the peers that may replace a pool's primaries.
func successors(all *peers.Peers, pool string) []events.PeerAdded {
	return slices.DeleteFunc(all.Mirroring(pool), func(p events.PeerAdded) bool {
		return p.Direction != events.ReceiveAndSend || p.SameSite || p.URL == ""
	})
}

func sharedDirectories(ctx context.Context, conn *nats.Conn, peer events.PeerAdded) ([]api.SharedDirectory, error) {
	pool := peer.PoolThere()
	return api.SharedList.At(pool).Call(ctx, api.ToSite(conn).Taking(), api.SharedFilter{Pool: pool})
}
