package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/bandwidth"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/peers"
)

// Links are the links of one service to its peers.
type Links struct {
	// Budget bounds what each link receives. Set it before the first Join.
	Budget memory.Budget
	// Caps slows the feeds and syncs from peers, unless it is nil. Set it before the first Join.
	Caps *bandwidth.Caps

	name   string // of the connections, as the server's monitoring shows it
	dialer peers.Dialer
	log    *slog.Logger

	ctx     context.Context //nolint:containedctx // of all links
	cancel  context.CancelFunc
	running sync.WaitGroup
	// preferred has, by a peer's list of URLs, the one that its next link tries first.
	preferred sync.Map

	mu    sync.Mutex
	links map[peers.Endpoint]*pending // a peer that has moved gets another link
}

// New returns the links of a service that has none yet.
func New(name string, dialer peers.Dialer, log *slog.Logger) *Links {
	l := &Links{name: name, dialer: dialer, log: log, links: map[peers.Endpoint]*pending{}}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// Pass returns this site's pass for a peer; see [peers.Dialer.Pass].
func (l *Links) Pass(peer events.PeerAdded) string { return l.dialer.Pass(peer) }

// pending is the result of dialling a link, or a dial in progress.
type pending struct {
	done chan struct{} // closed when link or err is set
	link *Link
	err  error
}

// Link is an established link.
type Link struct {
	// Talk is the connection for requests, Bulk the one for journals and objects.
	Talk, Bulk *Wire
	Window     *feed.Window
	Feeds      *feed.Client
	// FeedLane and SyncLane keep the peer's cap. Feeds takes from the first by itself.
	FeedLane, SyncLane *bandwidth.Lane
	requests           chan struct{} // a slot for each request in flight
	// Ended ends with the link.
	Ended context.Context //nolint:containedctx // see above

	nodes     *nodes // nil if the peer has one address
	end       context.CancelFunc
	users     int // protected by Links.mu
	idleTimer *time.Timer
}

// Over returns a link over two existing wires.
func Over(talk, bulk *Wire) *Link {
	return &Link{Talk: talk, Bulk: bulk, Window: feed.NewWindow(), requests: make(chan struct{}, requestsMax)}
}

// requestsMax is how many requests may be in flight over a link. After a link was lost, each of its directories has
// some: sent all at once, they would delay each other until all time out.
const requestsMax = 64

// slotTimeout is how long a request keeps its slot, beyond two round trips. Any longer delay is due to its receiver,
// not to the link, and a hanging node must not block the requests for all other directories.
const slotTimeout = time.Second

// requestBytes is about how much of the window a request and its reply use.
const requestBytes = 4 << 10

// slotKey marks a context that holds a request slot of a link.
type slotKey struct{}

// AcquireSlot waits until the link to the peer has room for one more request in flight, and reserves that slot until
// done is called. Several requests may use the slot one after the other: a further AcquireSlot with the returned
// context returns at once. Only ctx ends the wait, so a request's own timeout should start after it. A slot that is
// held for too long is released by itself, so that a hanging node does not block other requests.
func (k *Link) AcquireSlot(ctx context.Context) (slot context.Context, done func(), err error) {
	if ctx.Value(slotKey{}) == k {
		return ctx, func() {}, nil
	}
	select {
	case k.requests <- struct{}{}:
	case <-ctx.Done():
		return ctx, func() {}, ctx.Err()
	}
	if err := k.Window.TakeRequest(ctx, requestBytes); err != nil {
		<-k.requests
		return ctx, func() {}, err
	}

	release := sync.OnceFunc(func() {
		k.Window.GiveRequest(requestBytes)
		<-k.requests
	})
	late := time.AfterFunc(slotTimeout+2*k.Window.Trip(), release)
	done = func() {
		late.Stop()
		release()
	}
	return context.WithValue(ctx, slotKey{}, k), done, nil
}

// idleTimeout is how long an unused link is kept.
const idleTimeout = 5 * time.Second

// Join returns a link to a peer, and connects if there is none. The caller must call Leave.
func (l *Links) Join(ctx context.Context, peer events.PeerAdded) (*Link, error) {
	at := peers.EndpointOf(peer)
	for {
		p := l.findOrDial(at, peer)
		if err := wait.For(ctx, p.done); err != nil {
			return nil, err
		}
		if p.err != nil {
			return nil, p.err
		}
		l.mu.Lock()
		if p.link.Ended.Err() == nil {
			p.link.users++
			l.mu.Unlock()
			return p.link, nil
		}
		l.mu.Unlock() // it has just ended, and is dialled again
	}
}

// findOrDial returns the link to a peer that is established or still being dialled. If there is none, it starts to dial
// in the background. The caller must wait until the result's done is closed, and then read its link or err.
func (l *Links) findOrDial(at peers.Endpoint, peer events.PeerAdded) *pending {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.links[at]; p != nil && (p.link == nil || p.link.Ended.Err() == nil) {
		return p
	}
	p := &pending{done: make(chan struct{})}
	if l.ctx.Err() != nil {
		p.err = l.ctx.Err()
		close(p.done)
		return p
	}
	l.links[at] = p
	l.running.Go(func() {
		link, err := l.connect(peer)
		l.mu.Lock()
		if link != nil {
			link.users = 1 // held until the waiters are woken
		}
		p.link = link
		p.err = err
		if err != nil && l.links[at] == p {
			delete(l.links, at) // the next caller dials again
		}
		l.mu.Unlock()
		close(p.done)
		if link != nil {
			// Give back the use that was counted above. If all waiters have given up, this starts the link's idle timer.
			l.Leave(link)
			link.run()
		}
	})
	return p
}

// sameSiteBytes bounds the window within a site. Round trips are measured to this node's own server, so they do not
// show the queue on the route to another node, in which pings and lease renewals wait too.
const sameSiteBytes = 512 << 10

// connect establishes a new link to a peer. It makes the link's two NATS connections concurrently: Talk for requests,
// and Bulk for journals and objects. It also sets up the link's window, which bounds the bytes in flight, and its
// bandwidth limits.
func (l *Links) connect(peer events.PeerAdded) (*Link, error) {
	url, options, err := l.dialer.Route(peer)
	if err != nil {
		return nil, err
	}

	link := Over(nil, nil)
	urls := l.preferredFirst(url, peers.Shuffled(url)) // one order, so that both connections likely reach one node
	to := func(suffix string) address {
		return address{
			name: l.name + suffix, urls: urls, peerUser: peer.Auth, pin: l.dialer.Pin(peer), log: l.log.With("site", peer.Site), options: options,
		}
	}
	if len(urls) > 1 {
		link.nodes = &nodes{to: to(""), prefer: func(node string) { l.preferred.Store(url, node) }}
	}
	link.Window = feed.NewWindowWithin(l.Budget)
	if peer.SameSite {
		link.Window = feed.NewWindowUpTo(sameSiteBytes)
	}
	link.FeedLane, link.SyncLane = l.Caps.Lanes(peer.Peer)

	var group errgroup.Group
	group.Go(func() (err error) {
		link.Talk, err = dial(l.ctx, to(""))
		return err
	})
	group.Go(func() (err error) {
		link.Bulk, err = dial(l.ctx, to(", data"))
		return err
	})
	err = group.Wait()
	if err == nil {
		link.Feeds, err = feed.NewClient(link.Bulk.Conn(), link.Window, link.FeedLane, l.log)
	}
	if err != nil {
		link.close()
		return nil, err
	}
	link.Feeds.BufferBudget = l.Budget.Feeds
	link.Ended, link.end = context.WithCancel(l.ctx)
	return link, nil
}

func (k *Link) close() {
	if k.Feeds != nil {
		k.Feeds.Close()
	}
	for _, w := range []*Wire{k.Talk, k.Bulk} {
		if w != nil {
			w.Close()
		}
	}
}

// Leave releases a link that Join returned.
func (l *Links) Leave(link *Link) {
	l.mu.Lock()
	defer l.mu.Unlock()
	link.users--
	if link.users > 0 {
		return
	}
	if link.idleTimer != nil {
		link.idleTimer.Stop()
	}
	link.idleTimer = time.AfterFunc(idleTimeout, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if link.users == 0 {
			link.end()
		}
	})
}

// Close ends all links.
func (l *Links) Close() {
	l.mu.Lock()
	l.cancel() // no dial starts after this
	l.mu.Unlock()
	l.running.Wait()
}

// Timing of a link's probes.
const (
	// probeInterval is how often a link is probed, and busyProbeInterval how often while its window is full.
	probeInterval     = time.Second
	busyProbeInterval = 20 * time.Millisecond
	// silenceTimeout is how long, beyond two round trips, no byte may arrive while a reply is due.
	silenceTimeout = 3 * time.Second
)

// run measures round trips on both connections of the link, until the link is ended or a connection is lost. Then it
// closes the link.
func (k *Link) run() {
	defer k.close()
	defer k.end()
	group, ctx := errgroup.WithContext(k.Ended)
	for _, w := range []*Wire{k.Talk, k.Bulk} {
		group.Go(func() error { return w.probe(ctx, k.Window, w == k.Bulk) })
	}
	// If one connection is lost, abort both. err is dropped, because the link's users get errors from their own calls.
	if err := group.Wait(); !errors.Is(err, context.Canceled) {
		k.Talk.abort()
		k.Bulk.abort()
	}
}

// probe repeatedly measures the round-trip time of a connection to a peer. It returns an error when ctx ends, or when
// the connection closes or stays silent for too long. If adapt is set, probe passes each measurement to window, which
// adapts the allowed bytes in flight to it.
func (w *Wire) probe(ctx context.Context, window *feed.Window, adapt bool) error {
	var least time.Duration
	before := w.traffic.bytes.Load()
	since := time.Now()
	for {
		trip, err := w.measureTrip(ctx, least, w.Conn().FlushWithContext)
		if err != nil {
			return err
		}
		if least == 0 || trip < least {
			least = trip
		}
		least += least / 256 // let the minimum rise slowly, because the network route may become longer
		now := time.Now()
		bytes := w.traffic.bytes.Load()
		if adapt {
			window.Fit(feed.Sample{At: now, Trip: trip, Bytes: bytes - before, Over: now.Sub(since)})
		}
		before = bytes
		since = now
		if err := w.awaitNextProbe(ctx, window, adapt, trip); err != nil {
			return err
		}
	}
}

// awaitNextProbe waits until the next measurement of the connection's round-trip time is due. trip is the result of the
// last measurement. The pause is normally up to probeInterval. If adapt is set, the pause is cut short once the window,
// the limit of bytes in flight, holds traffic back, so that the window can adapt sooner. An error means that the
// connection has closed, or that ctx has ended.
func (w *Wire) awaitNextProbe(ctx context.Context, window *feed.Window, adapt bool, trip time.Duration) error {
	began := time.Now()
	interval := probeInterval
	// Align the probe with the next multiple of probeInterval on the clock, so that an idle process wakes only once for
	// all its periodic work. That can make the pause very short, so do it only if round trips are short too.
	if trip < busyProbeInterval {
		interval = max(wait.UntilTick(probeInterval), busyProbeInterval)
	}
	due := time.NewTimer(interval)
	defer due.Stop()
	var filled <-chan struct{}
	if adapt {
		filled = window.Filled()
	}
	for {
		select {
		case <-due.C:
			return nil
		case <-filled:
			filled = nil
			due.Reset(untilBusyProbe(time.Since(began), interval))
		case <-w.Ended.Done():
			return fmt.Errorf("the connection was closed: %w", feed.ErrLost)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// untilBusyProbe returns how much longer to wait for the next round-trip probe, once the link's limit of bytes in
// flight has been reached. interval is the planned length of the pause between two probes, and elapsed is how much of
// it has passed. If the limit was reached right after the last probe, the next probe follows quickly. Otherwise the
// link was not busy at first, so more data must arrive before a measurement shows the link's capacity.
func untilBusyProbe(elapsed, interval time.Duration) time.Duration {
	const step = probeInterval / 8
	if elapsed <= busyProbeInterval {
		return busyProbeInterval - elapsed
	}
	return min(interval-elapsed, step-(elapsed-busyProbeInterval)%step)
}

// measureTrip calls ping, and returns how long the reply took. The reply queues after all data that was sent before it,
// so a long trip alone is no failure. But if no byte at all arrives for silenceTimeout plus two round trips,
// measureTrip closes the socket and returns an error. least is the shortest recent round trip.
func (w *Wire) measureTrip(ctx context.Context, least time.Duration, ping func(context.Context) error) (time.Duration, error) {
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithTimeout(ctx, time.Hour) // nats.go requires a deadline
	defer cancel()
	began := time.Now()
	tick := time.NewTicker(silenceTimeout / 12)
	defer tick.Stop()
	answered := make(chan error, 1)
	probing.Go(func() { answered <- ping(ctx) })
	for {
		select {
		case err := <-answered:
			return time.Since(began), err
		case now := <-tick.C:
			quiet := min(now.Sub(began), w.traffic.silent(now))
			if quiet > silenceTimeout+2*least {
				w.abort()
				return 0, fmt.Errorf("no byte has come for %s: %w", quiet.Round(time.Second/10), feed.ErrLost)
			}
		}
	}
}
