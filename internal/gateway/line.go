package gateway

import (
	"context"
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

// stage is how far a line is on its pipe; see the package's comment.
type stage uint8

const (
	finding stage = iota
	replaying
	judged
	serving
	leaving
)

// identity is what the lines of a client have in common.
type identity struct {
	hello     api.AttachRequest // what each of theirs begins as
	sites     []*site
	patience  time.Duration
	writeback bool
	fs        vfs.FS
	data      string
	logger    *slog.Logger
	losses    *loss.Ledger // nil unless it is a gateway
}

// line is a client's way to one directory.
type line struct {
	*identity
	ended chan struct{}
	stop  context.CancelCauseFunc
	route route // the finder's

	mu       sync.Mutex
	due      []func() // callbacks, for when the lock is given up
	standing standing
	log      *frontLog // nil until an owner has let it in
	stage    stage
	conn     *transport.Conn
	users    int
	err      error // why it has ended
	queue
	calls    calls
	holds    map[clienttable.Subject]*hold
	reserved map[events.ImageID]*reservation
	cache    cache
	outage   outage
	// common is up to where what it has read is sure to be in the history; zero: all of it.
	common   events.Position
	eviction eviction
}

// outage is since when a line has got nowhere, and why; zero while it does.
type outage struct {
	since time.Time
	why   error
	// logged is set once a request that failed at once is in the log.
	logged bool
}

func (o outage) outlasts(patience time.Duration, now time.Time) bool {
	return !o.since.IsZero() && now.Sub(o.since) > patience
}

// queue is the numbered requests that have no outcome yet.
type queue struct {
	requests []*request // by number
	sent     int        // how many of them the pipe is through with
	next     uint64
	flying   load // sent, and without an outcome
	barriers int  // among the requests
	barred   bool // one is flying
	// finished have their outcome, and are answered after the next write of the log.
	finished []*request
	// unsafe has those with an outcome that are not known to be safe, and committed the number before.
	unsafe    []placed
	committed uint64
}

type load struct{ count, bytes int }

func (l *load) add(r *request, sign int) { l.count, l.bytes = l.count+sign, l.bytes+sign*r.bytes }

type placed struct {
	number   uint64
	position events.Position
}

// cache is a line's leases, and the writes that it has answered under them and the owner has not.
type cache struct {
	leases []events.ImageID
	owed   load
	last   uint64  // the number of the newest, of any image: a flush covers the whole directory
	recall *uint64 // that waits for them
	// rests is until when no request is sent, since the owner had no room for one of them. Calls are served meanwhile.
	rests time.Time
	// lingering is those that wait for others to be sent with.
	lingering load
	timer     *time.Timer
}

// eviction is the last one that the owner has told of. One that no user was told of outlasts its line.
type eviction struct {
	reason string
	told   bool
}

func (e eviction) untold() bool { return e.reason != "" && !e.told }

// waiter is somebody who waits for an answer.
type waiter struct {
	done  func(error) // nil once it has one
	since time.Time
	// It is given up with its session, and with the call that it is part of. Both may be nil.
	session, errand *token
}

// token tells some waiters from all others by its address, for which it needs a size.
type token struct{ _ byte }

// request is a numbered one.
type request struct {
	waiter
	entry  events.Entry
	buffer *[]byte // that holds its data
	bytes  int
	hold   *hold

	replay    bool // it was read from the log
	cached    bool
	lowers    bool // it gives up the lease or the right to write
	abandoned bool // nobody waits for it, and it is not sent again
	flying    bool
	over      bool
}

func (r *request) number() uint64 { return r.entry.Request.Number }

func (r *request) isBarrier() bool {
	_, _, _, changes := events.Range(r.entry.Event)
	return !changes
}

// closes reports whether it ends a hold. That is sent although nobody waits for it any more.
func (r *request) closes() bool { return r.entry.Notice != nil && r.entry.Notice.Mode == events.Unheld }

// calls is those that have no answer yet.
type calls struct {
	all    []*call
	flying int
	lastID uint64
	// starved says that some may be first.
	starved bool
}

// putFirst has the calls that wait go before further requests, but for those that lead to more of them. Each change
// that finds no room ends its pipe, and with it the calls that were sent behind it.
func (cs *calls) putFirst() {
	for _, c := range cs.all {
		c.first, c.yields = c.Verb <= clientproto.Lookup && c.Verb != clientproto.Claim, time.Now().Add(restTime)
	}
	cs.starved = true
}

// before reports whether a call that is first can be answered without the requests from a number on.
func (cs *calls) before(number uint64) bool {
	cs.starved = cs.starved && slices.ContainsFunc(cs.all, func(c *call) bool {
		switch {
		case !c.first || c.after >= number || c.hold != nil && c.hold.dead != nil:
			return false
		case c.ID == 0: // without a place on the pipe it is no sooner than those that have one
			return cs.flying < clientproto.CallsMax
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
	first            bool   // see [calls.putFirst]
	// yields is when a flush or a lookup that is first and sent stops holding requests back: it can wait for others without end.
	yields time.Time
	// take is given the answer under the line's lock, unless nobody waits for it.
	take func(clientproto.Answer) error
}

// hold is an image or a snapshot that the line has open, for any number of sessions.
type hold struct {
	clientproto.Description
	mode    events.HoldMode // that the owner has granted
	asked   events.HoldMode // to be opened in
	since   events.Position
	images  int // sessions, and a reservation
	writers int // sessions that have written
	shared  bool
	// lowering counts the requests that lower its mode and have no outcome yet.
	lowering int
	// restored says that an earlier process took the right to write. This one asks again, for a new base: after a
	// power cut the log may lack writes that the image has.
	restored bool
	// yielded is the position at which the right to write was handed over, or zero.
	yielded events.Position
	dead    error
	// parked are the writes that wait for the right to write, while that is asked for.
	parked []*request
	taking bool
	seen   map[uint64]events.Position // by object
}

// unlock gives the lock up, and then calls back who has an answer.
func (l *line) unlock() {
	due := l.due
	l.due = nil
	l.mu.Unlock()
	for _, f := range due {
		f()
	}
}

func (l *line) answer(w *waiter, err error) {
	if done := w.done; done != nil {
		w.done, l.due = nil, append(l.due, func() { done(err) })
	}
}

// giveUp answers with an error those that wait and are chosen.
func (l *line) giveUp(err error, chosen func(*waiter) bool) {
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

// refusal returns why nothing new is taken now, about a hold if there is one.
func (l *line) refusal(h *hold, now time.Time) error {
	switch {
	case l.err != nil:
		return l.err
	case h != nil && h.dead != nil:
		return h.dead
	case l.outage.outlasts(l.patience, now):
		return l.impatience()
	}
	return nil
}

func (l *line) impatience() error {
	if l.outage.why == nil {
		return fault.New(fault.Timeout, "the owner of %s has not answered within %v", l.standing.Directory, l.patience)
	}
	return fault.New(fault.Timeout, "no owner has served %s within %v: %w", l.standing.Directory, l.patience, l.outage.why)
}

// expire ends the waiting of those whose patience is used up.
func (l *line) expire(now time.Time) {
	l.mu.Lock()
	defer l.unlock()
	l.expireReservations(now)
	before, out := len(l.due), l.refusal(nil, now) != nil
	l.giveUp(l.impatience(), func(w *waiter) bool { return !w.since.IsZero() && (out || now.Sub(w.since) > l.patience) })
	if len(l.due) > before {
		l.logImpatience()
	}
}

func (l *line) logImpatience() {
	l.logger.Error("requests fail", "directory", l.standing.Directory.String(), "error", l.impatience())
}

// save has the standing stored with the next write of the log.
func (l *line) save() { l.log.addStanding(l.standing) }
