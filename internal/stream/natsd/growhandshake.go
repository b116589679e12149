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

// mayCreateSite returns nil if the given number of nodes have replied and none brings a site, and otherwise the reason
// to wait.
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

// mayGrow returns nil if the given number of nodes have replied, and only self brings a site. A [fault.Error] is a
// refusal; any other error is a reason to wait.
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

// serveOffers answers the other nodes' handshake requests for as long as the server runs.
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

// syncStreams syncs the server's streams and returns their extents. Messages that a replica received by catch-up are in
// no Raft log, and are not synced on arrival.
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

// collect sends a request, and collects replies until the timeout or until they are enough.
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

// collectOffers requests the offers of all nodes. It waits for the whole timeout: a node that is not listed may bring a
// site.
func (l *localClient) collectOffers(ctx context.Context) (replies, error) {
	return l.collect(ctx, offerSubject, offerTimeout, func(replies) bool { return false })
}

// checkSynced returns nil if three servers themselves report each stream complete and synced.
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

// awaitEmptyNodes waits until the other nodes are present and have no site. It runs a server without JetStream, so the
// store is not opened, and a cluster that is refused does not count this node as a member afterwards.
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

// hasStreamFor reports whether a stream covers a subject. The meta leader replies, wherever the stream is.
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

// AwaitSite returns when the server's cluster has a usable site, or when one may be created because no node brings one.
// It completes this server's growth, if there is one. A single server does not wait.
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

// finishGrowth deletes growthStream, which lets the other nodes use the site, and then the growth's file.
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

// siteReady returns nil if the site may be used or created, and otherwise the reason to wait. It calls setOffer with
// this node's new offer.
func (l *localClient) siteReady(ctx context.Context, nodes int, setOffer func(offer)) error {
	// A growth's stream is created before the site's streams and removed after they are complete, so it is checked second.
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
