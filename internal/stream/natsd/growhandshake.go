package natsd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/natsd/jsfile"
)

// The nodes of a new cluster agree on the origin of its site by exchanging offers over core NATS. A site is created
// only when all nodes have replied that they bring none, and a store is moved away only when all other nodes have
// replied so. From then until its end a growth has a stream in the cluster, which excludes a second growth and makes
// the new nodes wait, even while the old node is down.
const (
	offerSubject  = "_TIDEMARK.growth.offer"
	syncSubject   = "_TIDEMARK.growth.secure" // makes each server sync its streams, and report their extents
	growthSubject = "_TIDEMARK.growth.claim"  // of growthStream, which stays empty
	growthStream  = "TIDEMARK_GROWTH"

	offerTimeout  = 300 * time.Millisecond // how long replies are collected
	syncTimeout   = 30 * time.Second
	leaderTimeout = time.Second // a request sent before an election gets no reply

	onlyEmptyNodes = "a site grows only onto nodes that were started with empty data folders"
)

// offer is what a node brings to a cluster.
type offer string

const (
	offersNothing offer = "nothing"
	offersStore   offer = "store" // it has a single server's store, and has not joined
	offersSite    offer = "site"  // it has streams, or has seen a site or a growth in the cluster
	// offersFounding: the node has found that no node brings a site, and creates one. Others may too, in case it fails.
	offersFounding offer = "founding"
)

// reply is a node's reply in the handshake.
type reply struct {
	Node    string            `json:"node"`
	Offer   offer             `json:"offer"`
	Streams map[string]extent `json:"streams,omitempty"`
}

// replies are the replies by node name.
type replies map[string]reply

// offering returns the sorted names of the nodes whose offer is o.
func (r replies) offering(o offer) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r)), func(node string) bool { return r[node].Offer != o })
}

// mayCreateSite decides from the nodes' replies whether a new, empty site may be created in the cluster. It returns nil
// if the expected number of nodes have replied, and none of them has streams of an existing site. Otherwise the error
// is the reason to wait.
func (r replies) mayCreateSite(nodes int) error {
	if brings := slices.Concat(r.offering(offersStore), r.offering(offersSite)); len(brings) > 0 {
		return fmt.Errorf("node %s brings the site", brings[0])
	}
	if len(r) < nodes {
		return fmt.Errorf("%d of %d nodes are there, %v, and none of them has a site: start the others; "+
			"one that has run alone brings its site", len(r), nodes, r.offering(offersNothing))
	}
	return nil
}

// mayGrow decides from the nodes' replies whether the node self may bring its single server's streams into the cluster.
// It returns nil if the expected number of nodes have replied, and no other node has or is creating a site. A
// [fault.Error] is a permanent refusal; any other error is a reason to wait.
func (r replies) mayGrow(self string, nodes int) error {
	if sites := slices.Concat(r.offering(offersSite), r.offering(offersFounding)); len(sites) > 0 {
		return fault.New(fault.Exists,
			"node %s has a site already, or what is left of a growth that was given up: %s", sites[0], onlyEmptyNodes)
	}
	others := slices.DeleteFunc(r.offering(offersStore), func(node string) bool { return node == self })
	if len(others) > 0 {
		return fault.New(fault.Exists, "node %s brings a site of its own too, and two cannot become one: %s", others[0], onlyEmptyNodes)
	}
	if len(r) < nodes {
		return fmt.Errorf("%d of %d nodes are there: "+
			"start the others with empty data folders, the same --site and a --node of their own", len(r), nodes)
	}
	return nil
}

// serveOffers answers, for as long as the server runs, the requests by which the nodes of a new cluster find out where
// their site comes from. offers returns this node's current answer: whether it has streams of a site. A request on
// syncSubject also makes the node sync its streams and report which messages they hold.
func (l *localClient) serveOffers(offers func() offer) error {
	respond := func(msg *nats.Msg) {
		r := reply{Node: l.server.cfg.Name, Offer: offers()}
		var err error
		if msg.Subject == syncSubject {
			r.Streams, err = l.server.syncStreams()
		}
		data, encodeErr := json.Marshal(r)
		err = errors.Join(err, encodeErr)
		if err == nil {
			err = msg.Respond(data)
		}
		if err != nil { // the sender retries
			l.server.cfg.Log.Warn("another node was not answered", "subject", msg.Subject, "error", err)
		}
	}
	for _, subject := range []string{offerSubject, syncSubject} {
		if _, err := l.nc.Subscribe(subject, respond); err != nil {
			return err
		}
	}
	return nil
}

// syncStreams syncs the files of the server's streams, and returns the range and number of messages of each stream, by
// name. The sync is needed because a replica does not sync the messages that it receives while catching up, and no Raft
// log holds them.
func (s *Server) syncStreams() (map[string]extent, error) {
	info, err := s.srv().Jsz(&server.JSzOptions{Account: jsfile.Account, Accounts: true, Streams: true})
	if err != nil {
		return nil, err
	}
	held := map[string]extent{}
	for _, a := range info.AccountDetails {
		for _, stream := range a.Streams {
			held[stream.Name] = extentOf(stream.State.FirstSeq, stream.State.LastSeq, stream.State.Msgs)
		}
	}
	if len(held) == 0 {
		return held, nil
	}
	return held, s.cfg.store().SyncTree(jsfile.StreamsFolder(s.cfg.Dir))
}

// collect sends a request to all nodes, and returns their replies by node name. It stops when enough returns true or
// the timeout expires; the timeout is not an error.
func (l *localClient) collect(ctx context.Context, subject string, timeout time.Duration, enough func(replies) bool) (replies, error) {
	sub, err := l.nc.SubscribeSync(l.nc.NewInbox())
	if err != nil {
		return nil, err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	if err := l.nc.PublishRequest(subject, sub.Subject, nil); err != nil {
		return nil, err
	}
	listening, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answers := replies{}
	for !enough(answers) {
		msg, err := sub.NextMsgWithContext(listening)
		if err != nil {
			break
		}
		var r reply
		if json.Unmarshal(msg.Data, &r) == nil {
			answers[r.Node] = r
		}
	}
	return answers, ctx.Err()
}

// collectOffers asks all nodes whether they have streams of a site, and returns their replies. It waits for the whole
// timeout even if all configured nodes have replied, because a node that is not in the configuration may have a site
// too.
func (l *localClient) collectOffers(ctx context.Context) (replies, error) {
	return l.collect(ctx, offerSubject, offerTimeout, func(replies) bool { return false })
}

// checkSynced asks all servers to sync their streams. It returns nil if, for each of the given streams, three servers
// then report the expected range and number of messages.
func (l *localClient) checkSynced(ctx context.Context, streams []adoptedStream) error {
	present, err := l.collectOffers(ctx)
	if err != nil {
		return err
	}
	answers, err := l.collect(ctx, syncSubject, syncTimeout, func(r replies) bool { return len(r) >= len(present) })
	if err != nil {
		return err
	}
	for _, a := range streams {
		whole := 0
		for _, r := range answers {
			if held, has := r.Streams[a.Config.Name]; has && held == a.Content.Extent {
				whole++
			}
		}
		if whole < Replicas {
			return fmt.Errorf("%d of them have all of stream %s", whole, a.Config.Name)
		}
	}
	return nil
}

// awaitEmptyNodes waits until the cluster's other nodes are present, and returns an error if one of them has a site
// already. It asks them through a temporary server without JetStream. So the local store is not opened, and if the node
// cannot join, the cluster does not count it as a member afterwards.
func awaitEmptyNodes(ctx context.Context, cfg Config) error {
	cfg.noJetStream = true
	s, err := runRouted(ctx, cfg)
	if err != nil {
		return err
	}
	defer s.Stop()
	l, err := connectLocal(s)
	if err != nil {
		return err
	}
	if err := l.serveOffers(func() offer { return offersStore }); err != nil {
		return err
	}
	return retryLogged(ctx, cfg, "waiting for the nodes onto which this site is to grow", func() error {
		answers, err := l.collectOffers(ctx)
		if err != nil {
			return err
		}
		nodes := max(Replicas, len(cfg.Cluster.Routes))
		reason := cmp.Or(cfg.Cluster.refuseLostNames(answers), answers.mayGrow(cfg.Name, nodes))
		if reason == nil || fault.CodeOf(reason) == fault.Exists {
			return reason
		}

		// Find out why nodes are missing: a wrong setup ends the wait, and other causes are added to the reason.
		neighbours, err := cfg.Cluster.neighbours(ctx, cfg.Name)
		if err != nil {
			return err
		}
		if err := checkNeighbours(neighbours, cfg.Name, s.srv().ID()); err != nil {
			return err
		}
		return fmt.Errorf("%w %q", reason, unreachable(neighbours))
	})
}

// hasStreamFor reports whether the cluster has a stream that stores a subject. The cluster's leader answers from its
// metadata, so the stream's own servers need not be running.
func (l *localClient) hasStreamFor(ctx context.Context, subject string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	_, err := l.js.StreamNameBySubject(ctx, subject)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("the cluster has no leader: %w", err)
	}
	return true, nil
}

// AwaitSite waits until the server's cluster has the streams of a site, or until they may be created because no node
// brings any. A node brings streams if it has run as a single server and is converting them into replicated streams,
// which is called a growth. If this node's own growth has reached its last stage, AwaitSite completes it. Outside a
// cluster, AwaitSite returns at once.
func (s *Server) AwaitSite(ctx context.Context) error {
	if s.cfg.Cluster == nil {
		return nil
	}
	l, err := connectLocal(s, reconnecting, nats.RetryOnFailedConnect(true))
	if err != nil {
		return err
	}
	s.offers.Store(l.nc)
	g, err := readGrowth(s.cfg.Dir)
	if err != nil {
		return err
	}
	held, err := jsfile.StoredStreams(s.cfg.Dir)
	if err != nil {
		return err
	}

	// The node's offer changes while it waits, and the other nodes may ask for it at any time.
	var mine atomic.Value
	setOffer := func(o offer) { mine.Store(o) }
	currentOffer := func() offer {
		o, _ := mine.Load().(offer)
		return o
	}
	setOffer(offersNothing)
	if len(held) > 0 {
		setOffer(offersSite)
	}
	if err := l.serveOffers(currentOffer); err != nil {
		return err
	}

	if g.Stage == stageRaised {
		if err := l.finishGrowth(ctx); err != nil {
			return err
		}
	}
	nodes := max(Replicas, len(s.cfg.Cluster.Routes))
	return retryLogged(ctx, s.cfg, "waiting for the site", func() error { return l.siteReady(ctx, nodes, setOffer) })
}

// finishGrowth completes the conversion of this node's streams into replicated streams. It deletes growthStream, the
// marker that has kept the other nodes from using the site, and then the file that records the conversion's progress.
func (l *localClient) finishGrowth(ctx context.Context) error {
	cfg := l.server.cfg
	err := retryLogged(ctx, cfg, "waiting for the other nodes to elect a leader", func() error {
		growing, err := l.hasStreamFor(ctx, growthSubject)
		if err != nil || !growing {
			return err
		}
		return l.js.DeleteStream(ctx, growthStream)
	})
	if err != nil {
		return err
	}
	cfg.Log.Info("the site has grown into the cluster")
	return growth{}.write(cfg)
}

// siteReady returns nil if the cluster's site may be used, or may be created because it does not exist and no node
// brings one. Otherwise it returns the reason to wait. nodes is how many nodes must reply before a site is created.
// setOffer updates what this node tells the others: that it knows of a site, or that it is creating one.
func (l *localClient) siteReady(ctx context.Context, nodes int, setOffer func(offer)) error {
	// While a former single server brings its streams into the cluster, a marker stream exists. The marker is created
	// before the site's streams and removed once they are complete. So if the site's streams exist first and the marker
	// is absent afterwards, they are complete.
	founded, err := l.hasStreamFor(ctx, events.PoolsSubject)
	if err != nil {
		return err
	}
	growing, err := l.hasStreamFor(ctx, growthSubject)
	switch {
	case err != nil:
		return err
	case growing:
		setOffer(offersSite)
		return errors.New("a node that has run alone is bringing its streams: " +
			"if that was given up, stop this node and empty its data folder")
	case founded:
		setOffer(offersSite)
		return nil
	}

	answers, err := l.collectOffers(ctx)
	if err != nil {
		return err
	}
	if err := answers.mayCreateSite(nodes); err != nil {
		return err
	}
	setOffer(offersFounding)
	return nil
}
