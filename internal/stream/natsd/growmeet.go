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
)

// Nodes agree on where a new cluster's site comes from by asking each other what they offer, over
// core NATS. A site is founded only when all have said that they bring none, and a store is set aside
// only when all others have. From then to its end a growth has a stream in the cluster, which keeps
// out a second one and has the new nodes wait, also while the old one is dead.
const (
	offerSubject  = "_TIDEMARK.growth.offer"
	secureSubject = "_TIDEMARK.growth.secure" // has each server sync its streams, and say what they hold
	growthSubject = "_TIDEMARK.growth.claim"  // of growthStream, which stays empty
	growthStream  = "TIDEMARK_GROWTH"

	offerTime  = 300 * time.Millisecond // that answers are waited for
	secureTime = 30 * time.Second
	leaderTime = time.Second // a question before an election is lost

	onlyEmptyNodes = "a site grows only onto nodes that were started with empty data folders"
)

// offer is what a node has for a cluster.
type offer string

const (
	offersNothing offer = "nothing"
	offersStore   offer = "store" // of a single server, and has not joined
	offersSite    offer = "site"  // it has streams, or has seen a site or a growth in the cluster
	// offersFounding: it has heard that nobody brings a site. Others may found it too, should it fail.
	offersFounding offer = "founding"
)

// reply is a node's answer.
type reply struct {
	Node    string            `json:"node"`
	Offer   offer             `json:"offer"`
	Streams map[string]extent `json:"streams,omitempty"`
}

// replies are the answers of the nodes, by name.
type replies map[string]reply

// offering returns the nodes that offer something.
func (r replies) offering(o offer) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r)), func(node string) bool { return r[node].Offer != o })
}

// mayFound returns nil if so many nodes have answered and none brings a site; else what is waited for.
func (r replies) mayFound(nodes int) error {
	if brings := slices.Concat(r.offering(offersStore), r.offering(offersSite)); len(brings) > 0 {
		return fmt.Errorf("node %s brings the site", brings[0])
	}
	if len(r) < nodes {
		return fmt.Errorf("%d of %d nodes are there, %v, and none of them has a site: start the others; one that has run alone brings its site", len(r), nodes, r.offering(offersNothing))
	}
	return nil
}

// mayGrow returns nil if so many nodes have answered, and only self brings a site. A [fault.Error]
// is a refusal; any other says what is waited for.
func (r replies) mayGrow(self string, nodes int) error {
	if sites := slices.Concat(r.offering(offersSite), r.offering(offersFounding)); len(sites) > 0 {
		return fault.New(fault.Exists, "node %s has a site already, or what is left of a growth that was given up: %s", sites[0], onlyEmptyNodes)
	}
	if others := slices.DeleteFunc(r.offering(offersStore), func(node string) bool { return node == self }); len(others) > 0 {
		return fault.New(fault.Exists, "node %s brings a site of its own too, and two cannot become one: %s", others[0], onlyEmptyNodes)
	}
	if len(r) < nodes {
		return fmt.Errorf("%d of %d nodes are there: start the others with empty data folders, the same --site and a --node of their own", len(r), nodes)
	}
	return nil
}

// answer has this node answer the others for as long as its server runs.
func (l *local) answer(offers func() offer) error {
	respond := func(msg *nats.Msg) {
		r := reply{Node: l.server.cfg.Name, Offer: offers()}
		var err error
		if msg.Subject == secureSubject {
			r.Streams, err = l.server.secure()
		}
		data, encoding := json.Marshal(r)
		if err = errors.Join(err, encoding); err == nil {
			err = msg.Respond(data)
		}
		if err != nil { // who asks, asks again
			l.server.cfg.Log.Warn("another node was not answered", "subject", msg.Subject, "error", err)
		}
	}
	for _, subject := range []string{offerSubject, secureSubject} {
		if _, err := l.nc.Subscribe(subject, respond); err != nil {
			return err
		}
	}
	return nil
}

// secure returns what the server's streams hold, after syncing it: what a replica has caught up with
// is in no log of its group, and is not synced as it comes.
func (s *Server) secure() (map[string]extent, error) {
	info, err := s.srv().Jsz(&server.JSzOptions{Account: account, Accounts: true, Streams: true})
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
	return held, syncTree(streamsFolder(s.cfg.Dir), s.cfg.fsync())
}

// ask collects answers for a while, or until they are enough.
func (l *local) ask(ctx context.Context, subject string, patience time.Duration, enough func(replies) bool) (replies, error) {
	sub, err := l.nc.SubscribeSync(l.nc.NewInbox())
	if err != nil {
		return nil, err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	if err := l.nc.PublishRequest(subject, sub.Subject, nil); err != nil {
		return nil, err
	}
	listening, cancel := context.WithTimeout(ctx, patience)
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

// offers listens for the whole time: a node that is not listed may bring a site.
func (l *local) offers(ctx context.Context) (replies, error) {
	return l.ask(ctx, offerSubject, offerTime, func(replies) bool { return false })
}

// secured returns nil if three servers say themselves that they have each stream whole and synced.
func (l *local) secured(ctx context.Context, streams []adoptee) error {
	present, err := l.offers(ctx)
	if err != nil {
		return err
	}
	answers, err := l.ask(ctx, secureSubject, secureTime, func(r replies) bool { return len(r) >= len(present) })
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

// scout waits until the other nodes are there and have no site. Its server has no JetStream: it does
// not open the store, and a cluster that it refuses does not count it as a member afterwards.
func scout(ctx context.Context, cfg Config) error {
	cfg.scouting = true
	s, err := runRouted(ctx, cfg)
	if err != nil {
		return err
	}
	defer s.Stop()
	l, err := connectLocal(s)
	if err != nil {
		return err
	}
	if err := l.answer(func() offer { return offersStore }); err != nil {
		return err
	}
	return persist(ctx, cfg, "waiting for the nodes onto which this site is to grow", func() error {
		answers, err := l.offers(ctx)
		if err != nil {
			return err
		}
		waits := cmp.Or(cfg.Cluster.refuseLostNames(answers), answers.mayGrow(cfg.Name, max(Replicas, len(cfg.Cluster.Routes))))
		if waits == nil || fault.CodeOf(waits) == fault.Exists {
			return waits
		}
		neighbours, err := cfg.Cluster.neighbours(ctx, cfg.Name)
		return cmp.Or(err, misfit(neighbours, cfg.Name, s.srv().ID()), fmt.Errorf("%w %q", waits, absent(neighbours)))
	})
}

// has reports whether a stream takes a subject. The cluster's leader answers, wherever the stream is.
func (l *local) has(ctx context.Context, subject string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTime)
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

// AwaitSite returns when the server's cluster has a site that may be used, or when one may be
// founded there, because no node brings one. It ends a growth that this server has made.
// A server that is alone waits for nothing.
func (s *Server) AwaitSite(ctx context.Context) error {
	if s.cfg.Cluster == nil {
		return nil
	}
	l, err := connectLocal(s)
	if err != nil {
		return err
	}
	g, err := readGrowth(s.cfg.Dir)
	if err != nil {
		return err
	}
	held, err := storedStreams(s.cfg.Dir)
	if err != nil {
		return err
	}
	var mine atomic.Value
	mine.Store(offersNothing)
	if len(held) > 0 {
		mine.Store(offersSite)
	}
	if err := l.answer(func() offer { o, _ := mine.Load().(offer); return o }); err != nil {
		return err
	}
	if g.Stage == stageRaised {
		if err := l.release(ctx); err != nil {
			return err
		}
	}
	nodes := max(Replicas, len(s.cfg.Cluster.Routes))
	return persist(ctx, s.cfg, "waiting for the site", func() error { return l.siteReady(ctx, nodes, func(o offer) { mine.Store(o) }) })
}

// release ends a growth: the other nodes may use the site.
func (l *local) release(ctx context.Context) error {
	cfg := l.server.cfg
	err := persist(ctx, cfg, "waiting for the other nodes to elect a leader", func() error {
		growing, err := l.has(ctx, growthSubject)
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

// siteReady returns nil if the site may be used or founded, else what is waited for. It tells
// offers what this node has from now on.
func (l *local) siteReady(ctx context.Context, nodes int, offers func(offer)) error {
	// A growth's stream is made before the site's and removed after they are whole: so it is looked for second.
	founded, err := l.has(ctx, events.PoolsSubject)
	if err != nil {
		return err
	}
	growing, err := l.has(ctx, growthSubject)
	switch {
	case err != nil:
		return err
	case growing:
		offers(offersSite)
		return errors.New("a node that has run alone is bringing its streams: if that was given up, stop this node and empty its data folder")
	case founded:
		offers(offersSite)
		return nil
	}
	answers, err := l.offers(ctx)
	if err == nil {
		err = answers.mayFound(nodes)
	}
	if err == nil {
		offers(offersFounding)
	}
	return err
}
