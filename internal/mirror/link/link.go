package link

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/peers"
)

// Links are the links of one service to its peers.
type Links struct {
	name   string // of the connections, for people who look at the server
	dialer peers.Dialer
	log    *slog.Logger

	ctx    context.Context //nolint:containedctx // of all links
	cancel context.CancelFunc
	alive  sync.WaitGroup

	mu    sync.Mutex
	links map[key]*pending
}

// New returns the links of a service that has none yet.
func New(name string, dialer peers.Dialer, log *slog.Logger) *Links {
	l := &Links{name: name, dialer: dialer, log: log, links: map[key]*pending{}}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// key tells links apart: a peer that has moved is reached by another.
type key struct {
	peer, url string
	auth      bool
}

// pending is a link, or one that is being dialled.
type pending struct {
	done chan struct{} // closed when one of these is set:
	link *Link
	err  error
}

// Link is one that is up.
type Link struct {
	// Talk carries questions, Bulk journals and objects.
	Talk, Bulk *Wire
	Window     *feed.Window
	Feeds      *feed.Client
	questions  chan struct{} // a slot for each that is under way
	// Ended ends with the link.
	Ended context.Context //nolint:containedctx // see above

	end   context.CancelFunc
	users int // under the lock of the links
	rest  *time.Timer
}

// Over returns a link over two wires that are there already.
func Over(talk, bulk *Wire) *Link {
	return &Link{Talk: talk, Bulk: bulk, Window: feed.NewWindow(), questions: make(chan struct{}, questionsMax)}
}

// questionsMax is how many questions are under way over a link. When it was lost, each directory that
// was followed over it has some: all at once they would wait for each other until none is answered in time.
const questionsMax = 64

// answerTime is how long a question has its slot, beyond what the link takes: what is not answered then waits
// for whoever is asked, and not for the link. Else a node that stands still would keep all who ask for other
// directories waiting.
const answerTime = time.Second

// questionBytes is about what a question and its answer take of what may be under way.
const questionBytes = 4 << 10

// asking marks the context of a question over a link.
type asking struct{}

// Ask waits for the slot of a question, or of several that are asked one after the other with the context
// that it returns; done ends them. Only ctx ends the waiting: a question's time begins with its slot.
func (k *Link) Ask(ctx context.Context) (slot context.Context, done func(), err error) {
	if ctx.Value(asking{}) == k {
		return ctx, func() {}, nil
	}
	select {
	case k.questions <- struct{}{}:
	case <-ctx.Done():
		return ctx, func() {}, ctx.Err()
	}
	if err := k.Window.Take(ctx, questionBytes); err != nil {
		<-k.questions
		return ctx, func() {}, err
	}
	end := sync.OnceFunc(func() { k.Window.Give(questionBytes); <-k.questions })
	late := time.AfterFunc(answerTime+2*k.Window.Trip(), end)
	return context.WithValue(ctx, asking{}, k), func() { late.Stop(); end() }, nil
}

// restTime is how long a link is kept that nobody uses.
const restTime = 5 * time.Second

// Join returns a link to a peer, and connects if there is none. It is to be left.
func (l *Links) Join(ctx context.Context, peer events.PeerAdded) (*Link, error) {
	at := key{peer.Peer, peer.URL, peer.Auth}
	for {
		p := l.pending(at, peer)
		select {
		case <-p.done:
		case <-ctx.Done():
			return nil, ctx.Err()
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
		l.mu.Unlock() // it has just ended, and is dialled anew
	}
}

// pending returns the link that there is, or begins to dial one.
func (l *Links) pending(at key, peer events.PeerAdded) *pending {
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
	l.alive.Go(func() {
		link, err := l.connect(peer)
		l.mu.Lock()
		if link != nil {
			link.users = 1 // until all who waited know of it
		}
		p.link, p.err = link, err
		if err != nil && l.links[at] == p {
			delete(l.links, at) // who comes next tries again
		}
		l.mu.Unlock()
		close(p.done)
		if link != nil {
			l.Leave(link) // all who wanted it may have gone
			link.run()
		}
	})
	return p
}

// sameSiteBytes bounds the window within a site. Round trips are measured to this node's own server, so they do not
// show the queue on the route to another node, in which pings and lease renewals wait too.
const sameSiteBytes = 512 << 10

// connect makes both connections.
func (l *Links) connect(peer events.PeerAdded) (*Link, error) {
	url, options, err := l.dialer.Route(peer)
	if err != nil {
		return nil, err
	}
	link, urls := Over(nil, nil), peers.Shuffled(url) // in one order, so that both are likely to come to one node
	if peer.SameSite {
		link.Window = feed.NewWindowUpTo(sameSiteBytes)
	}
	var group errgroup.Group
	for what, wire := range map[string]**Wire{"": &link.Talk, ", data": &link.Bulk} {
		group.Go(func() (err error) {
			*wire, err = dial(l.ctx, address{l.name + what, urls, peer.Auth, l.log.With("site", peer.Site), options})
			return err
		})
	}
	err = group.Wait()
	if err == nil {
		link.Feeds, err = feed.NewClient(link.Bulk.Conn(), link.Window, l.log)
	}
	if err != nil {
		link.close()
		return nil, err
	}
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

// Leave says that a link is not used any more by one who has joined it.
func (l *Links) Leave(link *Link) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if link.users--; link.users > 0 {
		return
	}
	if link.rest != nil {
		link.rest.Stop()
	}
	link.rest = time.AfterFunc(restTime, func() {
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
	l.cancel() // none is begun from here on
	l.mu.Unlock()
	l.alive.Wait()
}

// Limits of looking at a link.
const (
	// lookAge is how often an answer is asked for, and busyAge how often while more would be sent,
	// were it allowed.
	lookAge = time.Second
	busyAge = 20 * time.Millisecond
	// silence is how long no byte may come that is awaited, beyond two round trips.
	silence = 3 * time.Second
)

// run looks at the link until it ends.
func (k *Link) run() {
	defer k.close()
	defer k.end()
	group, ctx := errgroup.WithContext(k.Ended)
	for _, w := range []*Wire{k.Talk, k.Bulk} {
		group.Go(func() error { return w.look(ctx, k.Window, w == k.Bulk) })
	}
	_ = group.Wait() // why a link has ended, its users find out
}

// look asks for answers until the wire ends, or is silent. What the answers say of the link, the
// window is told if that is wanted.
func (w *Wire) look(ctx context.Context, window *feed.Window, tell bool) error {
	var least time.Duration
	came, since := w.traffic.bytes.Load(), time.Now()
	for {
		trip, err := w.trip(ctx, least)
		if err != nil {
			return err
		}
		if least == 0 || trip < least {
			least = trip
		}
		least += least / 256 // a link may become another
		now, bytes := time.Now(), w.traffic.bytes.Load()
		if tell {
			window.Fit(feed.Sample{Trip: trip, Bytes: bytes - came, Over: now.Sub(since)})
		}
		came, since = bytes, now
		if err := w.rest(ctx, window, tell, trip); err != nil {
			return err
		}
	}
}

// rest waits until it is time to ask again, after an answer that has taken a trip.
func (w *Wire) rest(ctx context.Context, window *feed.Window, hurry bool, trip time.Duration) error {
	began, age := time.Now(), lookAge
	if trip < busyAge { // else the rest could be much shorter than the trip
		age = max(wait.UntilTick(lookAge), busyAge)
	}
	due := time.NewTimer(age)
	defer due.Stop()
	var filled <-chan struct{}
	if hurry {
		filled = window.Filled()
	}
	for {
		select {
		case <-due.C:
			return nil
		case <-filled:
			filled = nil
			due.Reset(untilBusyLook(time.Since(began), age))
		case <-w.Ended.Done():
			return fmt.Errorf("the connection was closed: %w", feed.ErrLost)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// untilBusyLook returns what is left of a rest of some age, when the window has filled after a part of it. Unless that
// was at once, more has to come before a sample says what the link carries.
func untilBusyLook(rested, age time.Duration) time.Duration {
	const step = lookAge / 8
	if rested <= busyAge {
		return busyAge - rested
	}
	return min(age-rested, step-(rested-busyAge)%step)
}

// trip returns how long an answer takes, which comes behind all that was sent before. It returns an
// error when the wire has ended, or no byte has come for too long.
func (w *Wire) trip(ctx context.Context, least time.Duration) (time.Duration, error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, time.Hour) // which nats.go demands
	defer cancel()
	began := time.Now()
	tick := time.NewTicker(silence / 12)
	defer tick.Stop()
	answered := make(chan error, 1)
	asking.Go(func() { answered <- w.Conn().FlushWithContext(ctx) })
	for {
		select {
		case err := <-answered:
			return time.Since(began), err
		case now := <-tick.C:
			if quiet := min(now.Sub(began), w.traffic.silent(now)); quiet > silence+2*least {
				return 0, fmt.Errorf("no byte has come for %s: %w", quiet.Round(time.Second/10), feed.ErrLost)
			}
		}
	}
}
