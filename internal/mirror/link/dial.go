package link

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/mirror/peers"
	"tidemark/internal/stream/bus"
)

const (
	// dialTime bounds one try to connect: with TLS it takes five round trips, and a slow link is
	// perhaps busy.
	dialTime = 15 * time.Second
	// dialGap is the longest time after which another try begins beside those that are under way.
	dialGap = 500 * time.Millisecond
	// pullBytes is how much of a journal a server of the first release sends at a time over a link:
	// it drops who does not take within ten seconds what it was sent.
	pullBytes = 4 << 20
)

// Wire is a connection to another site's NATS that is never mended.
type Wire struct {
	*bus.Bus
	traffic *traffic
	// Ended ends with the connection: so does what waits for an answer.
	Ended context.Context //nolint:containedctx // see above
}

// traffic is what has come over a connection.
type traffic struct {
	since time.Time    // by whose clock heard is, which nobody can set
	heard atomic.Int64 // when bytes came last, in nanoseconds since then
	bytes atomic.Int64
}

func newTraffic() *traffic { return &traffic{since: time.Now()} }

// came notes that n bytes have come just now.
func (t *traffic) came(n int) {
	t.bytes.Add(int64(n))
	t.heard.Store(int64(time.Since(t.since)))
}

// silent returns for how long nothing has come.
func (t *traffic) silent(now time.Time) time.Duration {
	return now.Sub(t.since) - time.Duration(t.heard.Load())
}

// address is where and how a connection is made.
type address struct {
	name    string
	urls    []string // of the site's nodes, in the order in which they are tried
	guest   bool     // the server lets only users in
	log     *slog.Logger
	options []nats.Option
}

// dial connects to an address. Tries go to its nodes in turn, and the first that succeeds is the one. Errors leave it to
// the caller to name the address.
func dial(ctx context.Context, to address) (*Wire, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	tries := &tries{ctx: ctx, to: to, won: make(chan *Wire), failed: make(chan error)}
	defer tries.running.Wait()
	defer cancel()
	tries.begin()
	underway := 1
	var failure error
	next := time.NewTimer(jittered(dialGap))
	defer next.Stop()
	for {
		select {
		case won := <-tries.won:
			return won, nil
		case err := <-tries.failed:
			if failure = peers.Telling(failure, err); tries.begun < len(to.urls) {
				tries.begin()
			} else if underway--; underway == 0 { // it was refused: the caller waits
				return nil, peers.Refused(failure, "the key of this site")
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-next.C:
			tries.begin()
			underway++
			next.Reset(jittered(dialGap))
		}
	}
}

// jittered returns a duration between half of d and d, so that many who wait for the same
// link do not all come at once.
func jittered(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }

// tries are several tries to connect that are under way.
type tries struct {
	ctx     context.Context //nolint:containedctx // of one call of dial
	to      address
	won     chan *Wire
	failed  chan error
	running sync.WaitGroup
	begun   int
}

func (t *tries) begin() {
	url := t.to.urls[t.begun%len(t.to.urls)]
	t.begun++
	t.running.Go(func() {
		w, err := connect(t.ctx, t.to, url)
		if err != nil {
			select {
			case t.failed <- err:
			case <-t.ctx.Done():
			}
			return
		}
		select {
		case t.won <- w:
		case <-t.ctx.Done():
			w.Close()
		}
	})
}

// connect tries once.
func connect(ctx context.Context, to address, url string) (*Wire, error) {
	ended, end := context.WithCancel(context.Background())
	d := &dialer{ctx: ctx, traffic: newTraffic()}
	b, err := bus.Connect(bus.Config{
		Name: to.name, URL: url, Log: to.log, PullBytes: pullBytes, Guest: to.guest,
		Options: slices.Concat(to.options, []nats.Option{
			nats.NoReconnect(), nats.Timeout(dialTime), d.install,
			nats.PingInterval(time.Hour), // the link asks by itself
			nats.ClosedHandler(func(*nats.Conn) { end() }),
		}),
	})
	if err == nil && !d.keep() {
		b.Close()
		err = context.Cause(ctx)
	}
	if err != nil {
		end()
		if failed, ok := errors.AsType[*bus.ConnectError](err); ok {
			err = cmp.Or(d.err, failed.Err)
		}
		return nil, err
	}
	return &Wire{b, d.traffic, ended}, nil
}

// dialer makes connections that end with ctx until they are kept.
type dialer struct {
	ctx     context.Context //nolint:containedctx // nats.go has none to give
	traffic *traffic
	stop    []func() bool
	err     error                      // of the last dial: nats.go says only that there is no server
	inside  nats.InProcessConnProvider // of a server in this process
}

// install is an option that has the dialer make the connections, also those to a server in this process.
func (d *dialer) install(o *nats.Options) error {
	if o.CustomDialer = d; o.InProcessServer != nil {
		d.inside, o.InProcessServer = o.InProcessServer, d
	}
	return nil
}

// InProcessConn implements [nats.InProcessConnProvider].
func (d *dialer) InProcessConn() (net.Conn, error) { return d.watch(d.inside.InProcessConn()) }

// Dial implements [nats.CustomDialer].
func (d *dialer) Dial(network, address string) (net.Conn, error) {
	return d.watch((&net.Dialer{}).DialContext(d.ctx, network, address))
}

func (d *dialer) watch(conn net.Conn, err error) (net.Conn, error) {
	if d.err = err; err != nil {
		return nil, err
	}
	d.stop = append(d.stop, context.AfterFunc(d.ctx, func() { _ = conn.Close() }))
	d.traffic.came(0)
	return countedConn{conn, d.traffic}, nil
}

// keep lets connections outlive ctx; false says that it has ended them already.
func (d *dialer) keep() bool {
	kept := true
	for _, stop := range d.stop {
		kept = stop() && kept
	}
	return kept
}

// countedConn notes what comes, and when.
type countedConn struct {
	net.Conn
	traffic *traffic
}

// Read implements [net.Conn].
func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.traffic.came(n)
	}
	return n, err
}
