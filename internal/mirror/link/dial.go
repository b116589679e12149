package link

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/detour"
	"tidemark/internal/stream/bus"
)

const (
	// dialTimeout bounds one attempt to connect: with TLS it takes five round trips, and a slow link may be busy.
	dialTimeout = 15 * time.Second
	// dialInterval is the longest time before another attempt starts, concurrently with the earlier ones.
	dialInterval = 500 * time.Millisecond
)

// Wire is a connection to another site's NATS that never reconnects.
type Wire struct {
	*bus.Bus
	url     string
	socket  net.Conn
	traffic *traffic
	// Ended is cancelled when the connection closes, which ends the requests that wait for a reply.
	Ended context.Context //nolint:containedctx // see above
}

// abort closes the socket of a connection that is considered lost. A write that waits for space in the socket holds the
// lock of the NATS connection. Until that write fails, no request can be cancelled, and the NATS connection cannot be
// closed. Closing the socket makes the write fail.
func (w *Wire) abort() { _ = w.socket.Close() }

// traffic counts the bytes received over a connection.
type traffic struct {
	since    time.Time    // the monotonic origin of lastSeen
	lastSeen atomic.Int64 // when bytes last arrived, in nanoseconds since then
	bytes    atomic.Int64
}

func newTraffic() *traffic { return &traffic{since: time.Now()} }

// received records that n bytes have just arrived.
func (t *traffic) received(n int) {
	t.bytes.Add(int64(n))
	t.lastSeen.Store(int64(time.Since(t.since)))
}

// silent returns for how long nothing has arrived.
func (t *traffic) silent(now time.Time) time.Duration {
	return now.Sub(t.since) - time.Duration(t.lastSeen.Load())
}

// address is where and how a connection is made.
type address struct {
	name     string
	urls     []string // of the site's nodes, in the order in which they are tried
	peerUser bool     // the server requires authentication
	pin      *bus.Pin
	log      *slog.Logger
	options  []nats.Option
}

// dial connects to another site's NATS, and returns the first connection that succeeds. It tries the site's nodes in
// rotation, and starts a further attempt about every dialInterval while the earlier attempts still run. It gives up
// when all attempts have failed, when every node has denied access, or after dialTimeout. Its errors do not name the
// address; the caller adds that.
func dial(ctx context.Context, to address) (*Wire, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	attempts := &attempts{ctx: ctx, to: to, won: make(chan *Wire), failed: make(chan failedAttempt)}
	defer attempts.running.Wait()
	defer cancel()
	attempts.begin()
	underway := 1
	var failure error
	// admitting has the nodes that have neither refused this site's key nor shown an untrusted certificate.
	admitting := slices.Clone(to.urls)
	next := time.NewTimer(wait.Jitter(dialInterval))
	defer next.Stop()
	for {
		select {
		case won := <-attempts.won:
			return won, nil
		case failed := <-attempts.failed:
			if peers.ClassifyDialError(failed.err, "").Code == fault.Denied {
				admitting = slices.DeleteFunc(admitting, func(url string) bool { return url == failed.url })
			}
			failure = peers.MoreInformative(failure, failed.err)
			if attempts.started < len(to.urls) { // an untried node takes the failed attempt's place at once
				attempts.begin()
				continue
			}
			underway--
			if underway == 0 || len(admitting) == 0 { // all were refused: the caller waits before it retries
				return nil, peers.ClassifyDialError(failure, "the key of this site")
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-next.C:
			attempts.begin()
			underway++
			next.Reset(wait.Jitter(dialInterval))
		}
	}
}

// attempts are the concurrent attempts of one dial.
type attempts struct {
	ctx     context.Context //nolint:containedctx // of one call of dial
	to      address
	won     chan *Wire
	failed  chan failedAttempt
	running sync.WaitGroup
	started int
}

// failedAttempt is why an attempt at one node has failed.
type failedAttempt struct {
	url string
	err error
}

// begin starts an attempt to connect to the site's next node. The attempt sends its result to a.won or a.failed. If the
// dial has ended by then, the attempt closes its connection instead.
func (a *attempts) begin() {
	url := a.to.urls[a.started%len(a.to.urls)]
	a.started++
	a.running.Go(func() {
		w, err := connect(a.ctx, a.to, url)
		if err != nil {
			select {
			case a.failed <- failedAttempt{url, err}:
			case <-a.ctx.Done():
			}
			return
		}
		select {
		case a.won <- w:
		case <-a.ctx.Done():
			w.Close()
		}
	})
}

// pullBytes is how much of a journal is requested from JetStream at a time, as for a source below [events.LevelPasses].
// By default, a NATS server drops a client that does not receive that within ten seconds.
const pullBytes = 4 << 20

// connect makes one attempt to connect to the NATS server at url, with the settings in to. ctx bounds only the attempt.
// The connection never reconnects, and counts the bytes that it receives.
func connect(ctx context.Context, to address, url string) (*Wire, error) {
	ended, end := context.WithCancel(context.Background())
	d := &dialer{ctx: ctx, traffic: newTraffic()}
	b, err := bus.Connect(bus.Config{
		Name: to.name, URL: url, Log: to.log, PullBytes: pullBytes, PeerUser: to.peerUser, Pin: to.pin,
		Options: slices.Concat(to.options, []nats.Option{
			nats.NoReconnect(), nats.Timeout(dialTimeout), d.install,
			nats.PingInterval(time.Hour), // the link sends its own probes
			// Restore the default, because the options for this site's own NATS set a timeout that is too short for a slow
			// link.
			nats.FlusherTimeout(nats.DefaultFlusherTimeout),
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
	return &Wire{Bus: b, url: url, socket: d.socket, traffic: d.traffic, Ended: ended}, nil
}

// dialer makes connections that end with ctx until they are kept.
type dialer struct {
	ctx       context.Context //nolint:containedctx // nats.go has none to give
	traffic   *traffic
	socket    net.Conn // of the last successful dial
	stop      []func() bool
	err       error                      // of the last dial: nats.go reports only that there is no server
	inProcess nats.InProcessConnProvider // of a server in this process
}

// install is a nats.Option that routes all connections through d, including those to a server in this process.
func (d *dialer) install(o *nats.Options) error {
	o.CustomDialer = d
	if o.InProcessServer != nil {
		d.inProcess = o.InProcessServer
		o.InProcessServer = d
	}
	return nil
}

// InProcessConn implements [nats.InProcessConnProvider].
func (d *dialer) InProcessConn() (net.Conn, error) { return d.watch(d.inProcess.InProcessConn()) }

// Dial implements [nats.CustomDialer].
func (d *dialer) Dial(network, address string) (net.Conn, error) {
	return d.watch((&net.Dialer{}).DialContext(d.ctx, network, address))
}

// watch takes the result of a dial, and returns a connection that counts its bytes and is closed when ctx ends.
func (d *dialer) watch(conn net.Conn, err error) (net.Conn, error) {
	d.err = err
	if err != nil {
		return nil, err
	}
	d.stop = append(d.stop, context.AfterFunc(d.ctx, func() { _ = conn.Close() }))
	d.socket = conn
	// Count no bytes, but record the new connection as the last sign of the peer.
	d.traffic.received(0)
	return countedConn{detour.Strict(conn), d.traffic}, nil
}

// keep is called when connecting has succeeded. It stops the end of d.ctx from closing the sockets that d has opened.
// It returns false if it is too late, because d.ctx has ended already.
func (d *dialer) keep() bool {
	kept := true
	for _, stop := range d.stop {
		kept = stop() && kept
	}
	return kept
}

// countedConn records how many bytes arrive, and when.
type countedConn struct {
	net.Conn
	traffic *traffic
}

// Read implements [net.Conn].
func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.traffic.received(n)
	}
	return n, err
}
