package journal

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/lineage"
	"tidemark/internal/stream/bus"
)

const (
	// watchAge is how often the pools' peers are asked what they are.
	watchAge = 3 * time.Second
	// watchesAtOnce bounds how many peers are asked at a time, and each about how many
	// directories.
	watchesAtOnce = 16
)

// watch looks for other primaries of the directories that are owned here, and for copies
// whose history has parted from theirs. It only tells: who is right, an operator knows.
type watch struct {
	deps        Deps
	clients     *host.Clients
	directories func() []*directory
	conns       map[string]*nats.Conn // by URL
	// settled are the directories that no peer had to be asked about, and what is closed when they stir.
	settled map[*directory]<-chan struct{}
}

// run looks around until ctx ends.
func (w *watch) run(ctx context.Context) error {
	defer w.close(func(string) bool { return true })
	for {
		select {
		case <-wait.Tick(watchAge):
			w.look(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

// survey is a peer, and the directories of one pool that it is asked about.
type survey struct {
	peer        events.PeerAdded
	directories []*directory
}

// look asks every peer once. One that does not answer changes nothing.
func (w *watch) look(ctx context.Context) {
	surveys := w.surveys(ctx)
	w.close(func(url string) bool {
		return !slices.ContainsFunc(surveys, func(s survey) bool { return s.peer.URL == url })
	})
	var group errgroup.Group
	group.SetLimit(watchesAtOnce)
	for _, s := range surveys {
		conn := w.connect(s.peer)
		if conn == nil {
			continue
		}
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, w.deps.Timeouts.PeerRequest)
			defer cancel()
			if err := w.ask(ctx, conn, s); err != nil {
				w.deps.Log.Debug("peer not watched", "site", s.peer.Site, "error", err)
			}
			return nil
		})
	}
	_ = group.Wait() // each has logged its own
}

// surveys lists whom to ask about what, and forgets what was seen of those who are no
// peers any more.
func (w *watch) surveys(ctx context.Context) []survey {
	pools := map[string][]*directory{}
	held := w.directories()
	before := w.settled
	w.settled = make(map[*directory]<-chan struct{}, len(held))
	for _, d := range held {
		if stirred, ok := before[d]; ok && !wait.Fired(stirred) {
			w.settled[d] = stirred
		} else if state, _ := d.condition(); state.serves() {
			w.settled[d] = d.dir.Stir.Watch()
			pools[d.dir.Name.Pool] = append(pools[d.dir.Name.Pool], d)
		}
	}
	var all []survey
	for pool, directories := range pools {
		peers := w.clients.Peers.Receivable(pool)
		for _, d := range directories {
			d.elsewhere.keepOnly(func(peer string) bool {
				return slices.ContainsFunc(peers, func(p events.PeerAdded) bool { return p.Peer == peer })
			})
		}
		for _, peer := range peers {
			if unfed := w.unfed(ctx, directories, peer); len(unfed) > 0 {
				all = append(all, survey{peer, unfed})
			}
		}
	}
	return all
}

// unfed returns the directories that a peer is to be asked about. One that it follows from here, and
// has all of, is no primary there, its history is this one, and no full disk holds it up. That is
// most of them, most of the time.
func (w *watch) unfed(ctx context.Context, directories []*directory, peer events.PeerAdded) []*directory {
	var unfed []*directory
	for _, d := range directories {
		if l, err := d.current(); err != nil || !l.hasAll(peer.Peer) {
			unfed = append(unfed, d)
			delete(w.settled, d)
			continue
		}
		d.elsewhere.hasCopy(peer, true)
		d.elsewhere.setFullDisk(peer.Peer, "")
		d.elsewhere.setSplit(ctx, peer, nil)
	}
	return unfed
}

// connect returns a connection to a peer; nil while there is none.
func (w *watch) connect(peer events.PeerAdded) *nats.Conn {
	if conn := w.conns[peer.URL]; conn != nil {
		return conn
	}
	log := w.deps.Log.With("site", peer.Site)
	options, err := w.deps.Dialer.Options(peer)
	if err != nil {
		log.Debug("peer not watched", "error", err)
		return nil
	}
	options = append(options, peers.Roaming(peer.URL, watchAge)...)
	conn, err := nats.Connect(peer.URL, append(options, nats.Name("tidemark watch of "+w.deps.Node.Site.Name), nats.Timeout(w.deps.Timeouts.PeerRequest),
		nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1), nats.ReconnectWait(watchAge), nats.IgnoreAuthErrorAbort(),
		nats.ErrorHandler(func(_ *nats.Conn, sub *nats.Subscription, err error) {
			if w.clients.Peers.Has(peer.Pool, peer.Peer) { // else it may do nothing there, which is as it should be
				bus.Report(log, sub, err)
			}
		}))...)
	if err != nil {
		log.Debug("peer not watched", "error", err)
		return nil
	}
	w.conns[peer.URL] = conn
	return conn
}

// close ends the connections to those who are not watched any more.
func (w *watch) close(unwatched func(url string) bool) {
	for url, conn := range w.conns {
		if unwatched(url) {
			conn.Close()
			delete(w.conns, url)
		}
	}
}

// ask looks at what a peer has of directories.
func (w *watch) ask(ctx context.Context, conn *nats.Conn, s survey) error {
	pool := s.peer.PoolThere()
	list, err := rpc.CallParts[[]api.Directory](ctx, conn, api.SharedList(pool), api.PoolFilter{Pool: pool})
	if err != nil {
		return fmt.Errorf("list its directories: %w", err)
	}
	var group errgroup.Group
	group.SetLimit(watchesAtOnce)
	for _, d := range s.directories {
		i := slices.IndexFunc(list, func(there api.Directory) bool { return there.Path == d.dir.Name.Path })
		if i < 0 {
			d.elsewhere.hasCopy(s.peer, false)
			d.elsewhere.setSplit(ctx, s.peer, nil)
			continue
		}
		at := host.Holding{Conn: conn, Directory: list[i].ID, Peer: s.peer, Self: w.deps.Node.Site.UUID}
		group.Go(func() error {
			if err := d.compare(ctx, at, list[i].Role == events.Master); err != nil {
				d.dir.Log.Debug("directory not watched", "site", s.peer.Site, "error", err)
			}
			return nil
		})
	}
	return group.Wait()
}

// compare compares the directory's history with that of a peer's copy.
func (d *directory) compare(ctx context.Context, at host.Holding, primary bool) error {
	l, err := d.current()
	if err != nil {
		return err
	}
	theirs, fullDisk, err := at.HistoryAndDisk(ctx, host.HistoryOf(l.Replica))
	if err != nil { // a copy that has failed tells no more than how it is
		status, failed := rpc.Call[api.Status](ctx, at.Conn, api.HostSubject(at.Directory, api.DirectoryStatus), api.Nothing{})
		if failed == nil {
			d.elsewhere.setFullDisk(at.Peer.Peer, status.FullDisk)
		}
		d.elsewhere.hasCopy(at.Peer, true)
		return err
	}
	d.elsewhere.setFullDisk(at.Peer.Peer, fullDisk)
	self := d.deps.Node.Site
	parting := host.Parting{
		Self: d.deps.Node, Others: d.elsewhere.withCopy(), Name: d.dir.Name, Replica: l.Replica, Journal: l.Journal, Primary: true,
		Ours: host.HistoryOf(l.Replica), Theirs: theirs, TheirsPrimary: primary && host.Owns(theirs, at.Peer.Peer),
	}
	parting.Relation = lineage.Compare(parting.Ours, theirs)
	d.elsewhere.hasCopy(at.Peer, parting.Relation.Kind != lineage.OtherLife)
	if !splitBrain(parting.Relation, parting.TheirsPrimary, self.UUID, at.Peer.Peer) {
		d.elsewhere.setSplit(ctx, at.Peer, nil)
		return nil
	}
	d.elsewhere.setSplit(ctx, at.Peer, parting.Describe(ctx, at))
	return nil
}

// splitBrain decides, at a primary, whether a peer's copy is a split brain: it is primary
// too, or it holds entries that are not of this history. Between the two looks that
// relation is from, the directory may have been handed over; claims alone a follower gives
// up by itself; and another life of the name is another directory.
func splitBrain(r lineage.Relation, primary bool, self, peer string) bool {
	switch r.Kind {
	case lineage.Diverged:
		return primary || !r.Theirs.ClaimsOnly() || !r.Exact
	case lineage.Ahead:
		return primary && !handedOver(r.Ours.Tags, peer)
	case lineage.Behind:
		return primary && !handedOver(r.Theirs.Tags, self)
	case lineage.Unknown:
		return primary
	case lineage.Same, lineage.OtherLife:
	}
	return false
}

// handedOver reports whether tags begin with a demotion by a site, be it after other
// claims of its own.
func handedOver(tags []events.TagClaimed, site string) bool {
	for _, t := range tags {
		if t.Site != site {
			return false
		}
		if t.Reason == events.TagDemoted {
			return true
		}
	}
	return false
}
