package nbd

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/sockio"
)

// exemptBytes is how much memory each connection's requests may use outside the server's budget, so that small requests
// never wait for other connections' large ones.
const exemptBytes = 256 << 10

// errNoBudget means that a request has to wait for the server's budget.
var errNoBudget = errors.New("too many bytes are in flight")

// copyMax is the largest reply that is copied next to others: below it, copying is
// cheaper than one more piece for the kernel to gather.
const copyMax = 1 << 10

// outbox accounts for the requests of a connection from their admission until their reply is written, and writes the
// replies. The reader admits a request, and the goroutine that completes it pushes it. One writer goroutine sends the
// replies, except for those that take the fast path (package sockio).
type outbox struct {
	conn        net.Conn
	requestsMax int
	bytesMax    int
	exemptMax   int
	release     func([]*request)                 // recycles requests whose replies are written
	readAt      func(p []byte, off uint64) error // reads the device; set before run
	budget      *budget
	wake        chan struct{} // capacity 1: the writer has work

	mu           sync.Mutex
	change       sync.Cond  // on mu: signalled when a count below falls, or failed or abandoned is set
	queue        []*request // completed, oldest first
	requests     int        // admitted and not yet written
	bytes        int        // the sum of their weights
	atDevice     int        // of these, those that were passed to the device
	failed       error      // the first write error; later replies are dropped
	closing      bool       // no more requests are pushed
	abandoned    bool       // drain no longer waits for outstanding requests
	corked       bool       // the writer is not woken for each reply
	stopped      bool       // the writer has ended
	exempt       int        // memory of the requests that are outside the budget
	waitingBytes int        // memory of the request that waits for the budget
	wakeWaiter   func()     // set while a request waits for the budget: makes it check again
	waitErr      error      // if set, no request waits for the budget any more

	// The writer's current batch; guarded by mu too. Only the writer changes taken.
	taken        []*request
	writingSince time.Time // zero between batches
	copying      bool      // the writer uses the requests only under mu: see [outbox.writeCopies]
	interrupted  bool      // the write deadline has expired, to make the writer switch to copies

	// For the reply to a connection's only request; guarded by mu too.
	fastPath *sockio.Writer
	single   [1]*request

	uncorkTimer *time.Timer // ends a cork if the reader is blocked; used only by the reader

	// Used only by the writer.
	to     *sockio.Writer
	small  []byte // copies of replies
	pieces net.Buffers
}

func newOutbox(conn net.Conn, l Limits, budget *budget, release func([]*request)) *outbox {
	o := &outbox{
		conn:        conn,
		requestsMax: l.RequestsPerConn,
		bytesMax:    l.BytesPerConn,
		exemptMax:   l.exemptBytes,
		release:     release,
		budget:      budget,
		fastPath:    sockio.To(conn),
		to:          sockio.To(conn),
		wake:        make(chan struct{}, 1),
		small:       make([]byte, 0, 64<<10),
	}
	o.change.L = &o.mu
	o.uncorkTimer = time.AfterFunc(time.Hour, o.uncork)
	o.uncorkTimer.Stop()
	return o
}

// admit waits until a new request fits into the connection's limits of requests and bytes in flight, and then counts
// the request as in flight. A request always fits if no other is in flight.
//
// errNoBudget means that the request is counted, but that the budget of all connections has no room for its data; the
// caller then waits with awaitBudget. Any other error means that replies can no longer be written, and nothing is counted.
func (o *outbox) admit(r *request) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.corked && o.mustWaitLocked(r) { // replies that are held back for batching must go out now, to make room
		o.corked = false
		o.signal()
	}
	for o.failed == nil && o.mustWaitLocked(r) {
		o.change.Wait()
	}
	if o.failed != nil {
		return o.failed
	}
	o.requests++
	o.bytes += r.weight
	if r.atDevice {
		o.atDevice++
	}
	if !o.tryReserve(r) {
		return errNoBudget
	}
	return nil
}

// mustWaitLocked reports whether r exceeds the connection's limits until other requests are answered. The caller holds
// mu.
func (o *outbox) mustWaitLocked(r *request) bool {
	return o.requests > 0 && (o.requests >= o.requestsMax || o.bytes+r.weight > o.bytesMax)
}

// mustWait is mustWaitLocked for a caller that does not hold mu.
func (o *outbox) mustWait(r *request) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.mustWaitLocked(r)
}

// tryReserve reserves the memory for a request's data without waiting, and reports whether it could. It first uses the
// small allowance that each connection has for itself, and otherwise the budget that all connections share. The caller
// holds mu.
func (o *outbox) tryReserve(r *request) bool {
	n := memoryFor(r.weight)
	switch {
	case o.exempt+n <= o.exemptMax:
		o.exempt += n
	case o.budget.tryAcquire(r.charge(n)):
		r.inBudget = true
	default:
		return false
	}
	r.memory = n
	return true
}

// uncharge ends the reservation of a request's memory. It returns the bytes that the caller must give back to the
// budget. The caller holds mu.
func (o *outbox) uncharge(r *request) (budget charge) {
	if r.inBudget {
		budget = r.charge(r.memory)
	} else {
		o.exempt -= r.memory
	}
	r.memory = 0
	r.inBudget = false
	return budget
}

// giveBack ends the reservation of a WRITE that no longer has its data in memory.
func (o *outbox) giveBack(r *request) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.budget.release(o.uncharge(r))
}

// awaitBudget waits until there is memory for an admitted request. The memory comes from the budget that all
// connections share, or from the connection's own small allowance if that becomes free first. awaitBudget returns an
// error if replies can no longer be written, ctx ends, or stopWaiting was called. ready is as in [budget.acquire].
func (o *outbox) awaitBudget(ctx context.Context, r *request, ready bool) error {
	o.uncork()
	n := memoryFor(r.weight)
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.tryReserve(r) {
		if err := cmp.Or(o.failed, o.waitErr, ctx.Err()); err != nil {
			return err
		}
		waiting, cancel := context.WithCancel(ctx)
		o.waitingBytes = n
		o.wakeWaiter = cancel
		o.mu.Unlock()
		err := o.budget.acquire(waiting, r.charge(n), ready)
		cancel()
		o.mu.Lock()
		o.wakeWaiter = nil
		switch {
		case err == nil:
			r.memory = n
			r.inBudget = true
			return nil
		case errors.Is(err, errDiverted):
			return err
		}
	}
	return nil
}

// stopWaiting makes the current and all later waits in awaitBudget return err.
func (o *outbox) stopWaiting(err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waitErr = err
	o.recheckWaiter()
}

// recheckWaiter wakes the request that waits in awaitBudget for the server's shared memory budget, if the request need
// not wait any longer: either it must fail, or it now fits into the connection's own allowance. A needless wake-up
// would cost the request its place in the queue for the budget. The caller holds mu.
func (o *outbox) recheckWaiter() {
	if o.wakeWaiter == nil {
		return
	}
	fitsExempt := o.exempt+o.waitingBytes <= o.exemptMax
	if o.failed != nil || o.waitErr != nil || fitsExempt {
		o.wakeWaiter()
	}
}

// push sends the reply of a completed request, or queues it for the writer goroutine. If no other request is in flight,
// push itself sends as much as the socket takes at once. It never waits for the client. After the writer has ended, the
// reply is dropped.
func (o *outbox) push(r *request) {
	o.mu.Lock()
	if o.stopped {
		defer o.mu.Unlock()
		o.budget.release(o.subtract([]*request{r}))
		return
	}
	if o.requests == 1 && !o.corked && o.failed == nil && r.unread == 0 { // r is the only request, so the writer is idle
		r.reply = o.fastPath.Send(r.reply) // returns what it could not send at once
		if len(r.reply) == 0 {
			defer o.mu.Unlock()
			o.single[0] = r
			o.budget.release(o.subtract(o.single[:]))
			o.release(o.single[:])
			return
		}
	}
	o.queue = append(o.queue, r)
	// Only the first reply in the queue needs to wake the writer. While replies are held back (corked), uncork wakes it.
	wake := len(o.queue) == 1 && !o.corked
	o.mu.Unlock()
	if wake {
		o.signal()
	}
}

// corkTimeout bounds how long a cork delays a reply, in case a device blocks the reader in the middle of a batch.
const corkTimeout = time.Millisecond

// cork holds replies back until uncork, so that they are sent together. The session calls it when several requests have
// already arrived. A timer ends the delay after corkTimeout at the latest.
func (o *outbox) cork() {
	o.mu.Lock()
	o.corked = true
	o.mu.Unlock()
	o.uncorkTimer.Reset(corkTimeout)
}

// uncork releases the held replies to the writer.
func (o *outbox) uncork() {
	o.mu.Lock()
	o.corked = false
	wake := len(o.queue) > 0
	o.mu.Unlock()
	if wake {
		o.signal()
	}
}

func (o *outbox) signal() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// run is the connection's writer goroutine. It sends the queued replies to the client, and returns when [outbox.finish]
// has been called and the queue is empty.
func (o *outbox) run() {
	for range o.wake {
		for o.takeQueue() {
			err := o.write()
			o.releaseTaken(err)
		}
		o.mu.Lock()
		o.stopped = o.closing && len(o.queue) == 0
		stopped := o.stopped
		o.mu.Unlock()
		if stopped {
			return
		}
	}
}

// takeQueue moves the queue to o.taken, and reports whether it held anything.
func (o *outbox) takeQueue() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.taken, o.queue = o.queue, o.taken[:0]
	if len(o.taken) == 0 {
		return false
	}
	o.writingSince = time.Now()
	_, encrypted := o.conn.(tlsConn) // TLS cannot go on after an interrupted write
	o.copying = encrypted || slices.ContainsFunc(o.taken, func(r *request) bool { return r.unread > 0 })
	return true
}

// releaseTaken frees the requests in o.taken, the batch whose replies the writer has just tried to send. err is the
// result of that write. The first error also closes the connection.
func (o *outbox) releaseTaken(err error) {
	o.mu.Lock()
	if err != nil && o.failed == nil {
		o.failed = err
		// Unblock the reader, which may be waiting for a client that can no longer receive replies.
		_ = o.conn.Close()
	}
	o.writingSince = time.Time{}
	o.clearInterrupt()
	if err == nil && o.copying {
		o.requeueUnfinished()
	}
	budget := o.subtract(o.taken)
	o.mu.Unlock()
	if err != nil && budget.bytes > 0 {
		o.budget.divert() // clients that leave before they count as slow must not hold up the queue either
	}
	o.release(o.taken)
	o.budget.release(budget)
	clear(o.taken)
}

// subtract removes finished requests from the connection's counts of requests and bytes in flight, and wakes the
// goroutines that wait for room. It returns the bytes that the caller must give back to the memory budget of all
// connections. The caller holds mu.
func (o *outbox) subtract(rs []*request) (budget charge) {
	for _, r := range rs {
		o.requests--
		o.bytes -= r.weight
		if r.atDevice {
			o.atDevice--
		}
		freed := o.uncharge(r)
		budget.bytes += freed.bytes
		budget.reads += freed.reads
	}
	o.recheckWaiter()
	o.change.Broadcast()
	return budget
}

// markAtDevice records that a WRITE has all its data and is being passed to the device. It leaves its directory's share,
// and the end of the session waits for its reply.
func (o *outbox) markAtDevice(r *request) {
	if r.atDevice {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	r.atDevice = true
	o.atDevice++
	if r.inBudget {
		o.budget.releasePart(r.charge(r.memory))
	}
	r.arriving = false
}

// discard releases an admitted request that gets no reply, because it did not arrive completely.
func (o *outbox) discard(r *request) {
	if r.inBudget {
		o.budget.divert() // as in releaseTaken
	}
	o.giveBack(r) // subtract knows nothing of shares
	o.mu.Lock()
	defer o.mu.Unlock()
	o.budget.release(o.subtract([]*request{r}))
}

// write sends the replies in o.taken, the writer's current batch, to the client, in as few system calls as the client
// allows. Small replies are copied into one buffer, and large replies are sent from their own buffers.
func (o *outbox) write() error {
	o.mu.Lock()
	failed, copying := o.failed, o.copying
	o.mu.Unlock()
	switch {
	case failed != nil:
		return failed
	case copying:
		return o.writeCopies()
	}

	total := 0
	for _, r := range o.taken {
		total += len(r.reply)
		if len(r.reply) <= copyMax && len(o.small)+len(r.reply) <= cap(o.small) {
			o.addSmall(r.reply)
		} else {
			o.pieces = append(o.pieces, r.reply)
		}
	}
	unwritten, err := o.to.WriteCounted(o.pieces...)
	clear(o.pieces)
	o.pieces = o.pieces[:0]
	o.small = o.small[:0]
	if !errors.Is(err, os.ErrDeadlineExceeded) { // only yield sets a deadline
		return err
	}
	o.switchToCopies(total - unwritten)
	return o.writeCopies()
}

// addSmall copies a small reply into the buffer o.small, and adds the copy to o.pieces, the slices that the next system
// call sends. The caller has checked that the buffer has room.
func (o *outbox) addSmall(reply []byte) {
	start := len(o.small)
	o.small = append(o.small, reply...)
	if n := len(o.pieces); n > 0 && start > 0 {
		last := o.pieces[n-1]
		// The last piece may be the copy right before this one: then it just grows.
		if &last[len(last)-1] == &o.small[start-1] {
			o.pieces[n-1] = o.small[start-len(last) : len(o.small)]
			return
		}
	}
	o.pieces = append(o.pieces, o.small[start:])
}

// drain waits until the device has completed all requests of this connection and their replies are written, and reports
// true. It reports false if abandon ends the wait first.
func (o *outbox) drain() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.atDevice > 0 && !o.abandoned {
		o.change.Wait()
	}
	return o.atDevice == 0
}

// abandon closes the connection, which unblocks the writer, and makes drain stop waiting.
func (o *outbox) abandon() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.abandoned = true
	_ = o.conn.Close()
	o.change.Broadcast()
}

// finish lets run return once the queue is written. A push after that is not written.
func (o *outbox) finish() {
	o.mu.Lock()
	o.closing = true
	o.mu.Unlock()
	o.signal()
}
