package gateway

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
	"tidemark/internal/store/loss"
)

// stage is a link's progress on its current connection. See the package comment.
type stage uint8

const (
	finding stage = iota
	replaying
	confirming
	serving
	leaving
)

// clientEnv is the configuration and resources that all links of a client share.
type clientEnv struct {
	hello     api.AttachRequest // the template of each attach request
	sites     []*site
	timeout   time.Duration
	writeback bool
	fs        vfs.FS
	data      string
	logger    *slog.Logger
	losses    *loss.Tracker // nil unless it is a gateway
}

// link is a client's attachment to one directory. It outlasts connections and owners.
type link struct {
	*clientEnv
	ended chan struct{}
	stop  context.CancelCauseFunc
	route route // used only by the goroutine of run

	mu        sync.Mutex
	callbacks []func() // run by unlock
	state     linkState
	log       *frontLog // nil until an owner has admitted the link
	stage     stage
	conn      *transport.Conn
	users     int
	err       error // why it has ended
	queue
	calls    calls
	holds    map[clienttable.Subject]*hold
	reserved map[events.ImageID]*reservation
	cache    cache
	outage   outage
	// common is the position up to which the data read is certainly in the history. Zero means that all of it is.
	common   events.Position
	eviction eviction
}

// outage records since when and why a link has made no progress. It is zero while the link makes progress.
type outage struct {
	since time.Time
	why   error
	// logged is set once the immediate failure of a request has been logged.
	logged bool
}

func (o outage) outlasts(timeout time.Duration, now time.Time) bool {
	return !o.since.IsZero() && now.Sub(o.since) > timeout
}

// queue is the numbered requests that have no outcome yet.
type queue struct {
	requests        []*request // by number
	sent            int        // how many of them were sent or skipped on this connection
	next            uint64
	inFlight        load // sent, and without an outcome
	barriers        int  // among the requests
	barrierInFlight bool // a barrier is in flight
	// finished have their outcome, and are acknowledged after the next write of the log.
	finished []*request
	// unsafe lists the requests with an outcome that are not known to be safe. All requests up to committed are safe.
	unsafe    []requestPosition
	committed uint64
}

type load struct{ count, bytes int }

func (l *load) add(r *request, sign int) { l.count, l.bytes = l.count+sign, l.bytes+sign*r.bytes }

type requestPosition struct {
	number   uint64
	position events.Position
}

// cache tracks a link's leases, and the writes acknowledged under them that the owner has not yet acknowledged.
type cache struct {
	leases  []events.ImageID
	pending load
	last    uint64  // the number of the newest cached write to any image: a flush covers the whole directory
	recall  *uint64 // the recall that waits for the pending writes
	// pausedUntil suspends requests after the owner had no space for a cached write. Calls are still served.
	pausedUntil time.Time
	// lingering counts the cached writes that wait to be sent in one batch.
	lingering load
	timer     *time.Timer
}

// eviction is the last eviction that the owner reported. It outlasts its link until a user has received it.
type eviction struct {
	reason   string
	reported bool
}

func (e eviction) unreported() bool { return e.reason != "" && !e.reported }

// waiter is a caller that waits for a result.
type waiter struct {
	done  func(error) // nil once it has been answered
	since time.Time
	// The waiter is canceled with its session, and with the [Image.Await] that it is part of. Both may be nil.
	session, group *token
}

// token identifies a group of waiters by its address. It must have a size for addresses to be distinct.
type token struct{ _ byte }

// request is a numbered request: a change, an operation or a change of a hold.
type request struct {
	waiter
	entry  events.Entry
	buffer *[]byte // that holds its data
	bytes  int
	hold   *hold

	replay    bool // it was read from the log
	cached    bool
	lowers    bool // it gives up the lease or the right to write
	abandoned bool // it has no waiter, and is not resent
	inFlight  bool
	retired   bool
}

func (r *request) number() uint64 { return r.entry.Request.Number }

func (r *request) isBarrier() bool {
	_, _, _, changes := events.Range(r.entry.Event)
	return !changes
}

// closes reports whether the request ends a hold. Such a request is sent even without a waiter.
func (r *request) closes() bool { return r.entry.Notice != nil && r.entry.Notice.Mode == events.Unheld }

// calls is the set of unanswered calls.
type calls struct {
	all      []*call
	inFlight int
	lastID   uint64
	// starved is set if some calls may have priority.
	starved bool
}

// prioritize gives the waiting calls priority over further requests, except calls that lead to more requests. Each
// change that fails for lack of space ends the connection, and with it the calls sent after the change.
func (cs *calls) prioritize() {
	for _, c := range cs.all {
		c.priority, c.yields = c.Verb <= clientproto.Lookup && c.Verb != clientproto.Claim, time.Now().Add(noSpaceDelay)
	}
	cs.starved = true
}

// before reports whether a priority call can be answered without the requests from number on.
func (cs *calls) before(number uint64) bool {
	cs.starved = cs.starved && slices.ContainsFunc(cs.all, func(c *call) bool {
		switch {
		case !c.priority || c.after >= number || c.hold != nil && c.hold.dead != nil:
			return false
		case c.ID == 0: // waiting helps an unsent call only if it can get a slot
			return cs.inFlight < clientproto.CallsMax
		}
		return c.Verb < clientproto.Flush || time.Now().Before(c.yields)
	})
	return cs.starved
}

type call struct {
	waiter
	clientproto.Call // ID is zero while it is not sent
	hold             *hold
	after            uint64 // it is sent when the requests up to this one have their outcome
	priority         bool   // see [calls.prioritize]
	// yields is when a sent priority flush or lookup stops blocking requests, because it can wait for other clients
	// indefinitely.
	yields time.Time
	// onAnswer is called with the answer under the link's lock, unless the call was canceled.
	onAnswer func(clientproto.Answer) error
}

// hold is an image or a snapshot that the link has open, for any number of sessions.
type hold struct {
	clientproto.Description
	mode      events.HoldMode // that the owner has granted
	requested events.HoldMode // the highest mode requested by Open
	since     events.Position
	images    int // sessions, and a reservation
	writers   int // sessions that have written
	shared    bool
	// lowering counts the requests that lower its mode and have no outcome yet.
	lowering int
	// restored is set if an earlier process acquired the right to write. This process requests it again to get a new base,
	// because after a power cut the log may lack writes that the image has.
	restored bool
	// yielded is the position at which the right to write was handed over, or zero.
	yielded events.Position
	dead    error
	// parked are the writes that wait while the right to write is being acquired.
	parked    []*request
	acquiring bool
	seen      map[uint64]events.Position // the newest version read, by object
}

// unlock releases the lock, and then runs the callbacks of the answered waiters.
func (l *link) unlock() {
	callbacks := l.callbacks
	l.callbacks = nil
	l.mu.Unlock()
	for _, f := range callbacks {
		f()
	}
}

func (l *link) answer(w *waiter, err error) {
	if done := w.done; done != nil {
		w.done, l.callbacks = nil, append(l.callbacks, func() { done(err) })
	}
}

// cancel fails the chosen waiters with err.
func (l *link) cancel(err error, chosen func(*waiter) bool) {
	drop := func(w *waiter) bool {
		if w.done == nil || !chosen(w) {
			return false
		}
		l.answer(w, err)
		return true
	}
	for _, r := range l.requests {
		r.abandoned = drop(&r.waiter) && !r.closes() && !r.lowers || r.abandoned
	}
	for _, h := range l.holds {
		h.parked = slices.DeleteFunc(h.parked, func(r *request) bool { return drop(&r.waiter) })
	}
	l.calls.all = slices.DeleteFunc(l.calls.all, func(c *call) bool { return drop(&c.waiter) && c.ID == 0 })
}

// refusal returns why new requests are currently rejected, or nil. h may be nil.
func (l *link) refusal(h *hold, now time.Time) error {
	switch {
	case l.err != nil:
		return l.err
	case h != nil && h.dead != nil:
		return h.dead
	case l.outage.outlasts(l.timeout, now):
		return l.timeoutError()
	}
	return nil
}

func (l *link) timeoutError() error {
	if l.outage.why == nil {
		return fault.New(fault.Timeout, "the owner of %s has not answered within %v", l.state.Directory, l.timeout)
	}
	return fault.New(fault.Timeout, "no owner has served %s within %v: %w", l.state.Directory, l.timeout, l.outage.why)
}

// expire fails the waiters that have timed out.
func (l *link) expire(now time.Time) {
	l.mu.Lock()
	defer l.unlock()
	l.expireReservations(now)
	before, out := len(l.callbacks), l.refusal(nil, now) != nil
	l.cancel(l.timeoutError(), func(w *waiter) bool { return !w.since.IsZero() && (out || now.Sub(w.since) > l.timeout) })
	if len(l.callbacks) > before {
		l.logTimeout()
	}
}

func (l *link) logTimeout() {
	l.logger.Error("requests fail", "directory", l.state.Directory.String(), "error", l.timeoutError())
}

// save queues the link's state for the next write of the log.
func (l *link) save() { l.log.addState(l.state) }

// await calls begin under the lock to queue w, and returns w's result. It cancels w when ctx ends.
func (l *link) await(ctx context.Context, w *waiter, h *hold, begin func()) error {
	answered := make(chan error, 1)
	l.start(w, h, func(err error) { answered <- err }, begin)
	return l.wait(ctx, answered, func(other *waiter) bool { return other == w })
}

// wait returns the result from answered. If ctx ends first, it cancels the waiters that match.
func (l *link) wait(ctx context.Context, answered <-chan error, waits func(*waiter) bool) error {
	select {
	case err := <-answered:
		return err
	case <-ctx.Done():
	}
	l.mu.Lock()
	err := ctx.Err()
	if l.outage.why != nil {
		err = fault.New(fault.CodeOf(l.outage.why), "%w: %w", err, l.outage.why)
	}
	l.cancel(err, waits)
	l.unlock()
	return <-answered
}

// start is the asynchronous form of await.
func (l *link) start(w *waiter, h *hold, done func(error), begin func()) {
	w.done, w.since = done, time.Now()
	l.mu.Lock()
	defer l.unlock()
	if err := l.refusal(h, w.since); err != nil {
		if !l.outage.logged && l.outage.outlasts(l.timeout, w.since) {
			l.outage.logged = true
			l.logTimeout()
		}
		l.answer(w, err)
		return
	}
	begin()
}

func (l *link) submit(r *request) func() {
	return func() {
		l.enqueue(r)
		l.pump()
	}
}

func (l *link) dispatch(c *call) {
	l.calls.all = append(l.calls.all, c)
	l.pump()
}

// callJSON makes a call whose request and reply are JSON.
func callJSON[Reply any](ctx context.Context, l *link, c *call, body any) (reply Reply, err error) {
	c.Body = asJSON(body)(nil)
	c.onAnswer = func(a clientproto.Answer) error { return json.Unmarshal(a.Body, &reply) }
	err = l.await(ctx, &c.waiter, c.hold, func() {
		if c.after = l.overlapping(c.hold, c.Offset, c.Length); c.hold == nil && l.cache.pending.count > 0 {
			c.after = l.next - 1
		}
		l.dispatch(c)
	})
	return reply, err
}
