package agent

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/hints"
)

// dispatcher receives control requests, runs them in order and caches the answers.
type dispatcher struct {
	node    site.Node
	service string
	host    Host
	log     *slog.Logger
	slots   chan struct{} // a semaphore: bounds the operations that run at a time
	running sync.WaitGroup

	mu sync.Mutex // protects what follows
	// closed is set once nothing more may start, so that running can be waited for.
	closed bool
	calls  map[string]*call // by operation: in progress, or recently answered
	done   []string         // operations answered, oldest first
	last   map[events.DirectoryID]*call
	// acquired are the directories that may be open: requested, and not released.
	acquired map[events.DirectoryID]*events.AcquireRequested
	// refused counts invalid requests.
	refused uint64
}

// call is one operation. answer is set before done is closed; nil is no answer.
type call struct {
	done   chan struct{}
	answer []byte
}

const parallelMax = 32

func newDispatcher(node site.Node, service string, h Host, log *slog.Logger) *dispatcher {
	return &dispatcher{
		node: node, service: service, host: h, log: log,
		slots:    make(chan struct{}, parallelMax),
		calls:    map[string]*call{},
		last:     map[events.DirectoryID]*call{},
		acquired: map[events.DirectoryID]*events.AcquireRequested{},
	}
}

// closeAndWait stops accepting requests, and waits for those in progress.
func (d *dispatcher) closeAndWait() {
	d.mu.Lock()
	d.closed = true
	d.mu.Unlock()
	d.running.Wait()
}

// handle starts to process a message with a request to acquire or release a directory. A request that is delivered
// again does not run again, but gets the same answer. The requests of one directory run in order of arrival. handle
// never blocks, because NATS delivers a subscription's messages one at a time.
func (d *dispatcher) handle(ctx context.Context, m *nats.Msg) {
	fact, err := events.Unmarshal(m.Data)
	if err != nil {
		d.refuse(m, nil, fault.New(fault.Usage, "control request: %w", err))
		return
	}
	r, err := d.check(fact)
	if err != nil {
		d.refuse(m, r, err)
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return
	}

	// A duplicate delivery only waits for the answer to the first.
	c, known := d.calls[r.assignment.Operation]
	inProgress := len(d.calls) - len(d.done)
	if !known && inProgress >= waitingMax {
		d.respond(m, r.encodeAnswer(events.Mark{}, false, fault.New(fault.Busy, "%d requests wait already", waitingMax)))
		return
	}
	if !known {
		c = &call{done: make(chan struct{})}
		d.calls[r.assignment.Operation] = c
		before := d.last[r.assignment.Directory]
		d.last[r.assignment.Directory] = c
		d.running.Go(func() { d.run(ctx, r, c, before) })
	}
	d.running.Go(func() {
		<-c.done
		if c.answer != nil {
			d.respond(m, c.answer)
		}
	})
}

// check returns the acquire or release request in a fact, and an error if this service must not run it. The request is
// nil if the fact is of another kind.
//
// A request that is addressed to another incarnation (another registration of this service) is refused as fenced. It is
// returned with this incarnation's ID, so that the refusal is not mistaken for the addressee's answer.
func (d *dispatcher) check(fact events.Fact) (*request, error) {
	r := newRequest(fact)
	if r == nil {
		return nil, fault.New(fault.Usage, "control request: a %s asks for nothing", fact.Kind())
	}
	a := r.assignment
	switch {
	case a.Operation == "" || a.Directory == "":
		return r, fault.New(fault.Usage, "control request: no operation or no directory")
	case a.Node != d.node.Name || a.Service() != d.service:
		return r, fault.New(fault.Usage, "control request for %s of %q came to %s of %q",
			a.Service(), a.Node, d.service, d.node.Name)
	case a.Incarnation != d.node.Incarnation:
		r.assignment.Incarnation = d.node.Incarnation
		return r, fault.New(fault.Fenced, "%s of %s was started again since", d.service, d.node.Name)
	}
	return r, nil
}

// refuse answers a request that is not run. r is nil if the message is no request.
func (d *dispatcher) refuse(m *nats.Msg, r *request, err error) {
	d.mu.Lock()
	d.refused++
	count := d.refused
	d.mu.Unlock()
	d.log.Warn("control request refused", "error", err, "refused", count)
	if r == nil {
		r = newRequest(&events.AcquireRequested{})
	}
	d.respond(m, r.encodeAnswer(events.Mark{}, false, err))
}

func (d *dispatcher) respond(m *nats.Msg, answer []byte) {
	if m.Reply == "" {
		return
	}
	if err := m.Respond(answer); err != nil {
		d.log.Warn("control answer not sent", "error", err)
	}
}

// run executes one acquire or release request, and stores the answer in c. It first waits for before, the previous
// request for the same directory (nil if there is none), and then until fewer than parallelMax requests are running. If
// ctx ends, c gets no answer.
func (d *dispatcher) run(ctx context.Context, r *request, c *call, before *call) {
	defer d.finish(r, c)
	if before != nil {
		<-before.done
	}
	select {
	case d.slots <- struct{}{}:
		defer func() { <-d.slots }()
	case <-ctx.Done():
		return
	}
	if ctx.Err() != nil {
		return
	}

	log := d.log.With("directory", r.assignment.Directory, "operation", r.assignment.Operation, "epoch", r.assignment.Epoch)
	log.Debug("control request", "kind", r.kind)
	d.markAcquiring(r)
	mark, quiesced, err := r.perform(ctx, d.host)
	if r.release != nil && err == nil {
		d.markReleased(r.assignment.Directory)
	}
	if ctx.Err() != nil {
		return // the agent has ended, so the outcome is meaningless
	}
	if err != nil {
		log.Warn("control request failed", "kind", r.kind, "error", err)
	}
	c.answer = r.encodeAnswer(mark, quiesced, err)
}

// markAcquiring records, before an acquire runs, that its directory may be open.
func (d *dispatcher) markAcquiring(r *request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.acquire != nil {
		d.acquired[r.assignment.Directory] = r.acquire
	}
}

// markReleased records that a directory was released.
func (d *dispatcher) markReleased(id events.DirectoryID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.acquired, id)
}

// acquiredDirectories returns the directories that may be open, in no order.
func (d *dispatcher) acquiredDirectories() []*events.AcquireRequested {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.acquired))
}

// finish marks the call c of a request as done, which wakes the goroutines that send its answer. The call is
// remembered, to answer duplicates of the request. If too many calls are remembered, the oldest is forgotten.
func (d *dispatcher) finish(r *request, c *call) {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(c.done)
	if d.last[r.assignment.Directory] == c {
		delete(d.last, r.assignment.Directory)
	}
	d.done = append(d.done, r.assignment.Operation)
	if len(d.done) > answersMax {
		delete(d.calls, d.done[0])
		d.done = d.done[1:]
	}
}

// request is an acquire or a release.
type request struct {
	kind       string
	assignment events.Assignment
	acquire    *events.AcquireRequested // exactly one of the two is set
	release    *events.ReleaseRequested
}

func newRequest(fact events.Fact) *request {
	switch f := fact.(type) {
	case *events.AcquireRequested:
		return &request{kind: f.Kind(), assignment: f.Assignment, acquire: f}
	case *events.ReleaseRequested:
		return &request{kind: f.Kind(), assignment: f.Assignment, release: f}
	}
	return nil
}

func (r *request) perform(ctx context.Context, h Host) (mark events.Mark, quiesced bool, err error) {
	if r.acquire != nil {
		mark, err = h.Acquire(ctx, r.acquire)
		return mark, false, err
	}
	return h.Release(ctx, r.release)
}

// encodeAnswer returns the encoded acknowledgement of the request. mark is where the directory was opened or closed.
// quiesced, for a release, says that all work on the directory has stopped. A failure is reported by the code and text
// of err.
func (r *request) encodeAnswer(mark events.Mark, quiesced bool, err error) []byte {
	var code, message string
	if err != nil {
		code = string(fault.CodeOf(err))
		message = err.Error()
	}
	now := events.InstantOf(time.Now())
	var ack events.Fact
	if r.acquire != nil {
		ack = &events.AcquireAcknowledged{
			Assignment: r.assignment, Code: code, Message: message, Diagnosis: hints.Encode(err), Mark: mark, At: now,
		}
	} else {
		ack = &events.ReleaseAcknowledged{
			Assignment: r.assignment, Code: code, Message: message, Diagnosis: hints.Encode(err),
			Quiesced: quiesced && err == nil, Mark: mark, At: now,
		}
	}
	answer, err := events.Marshal(ack)
	if err != nil {
		panic(fmt.Sprintf("encode %s: %v", ack.Kind(), err)) // strings and numbers always encode
	}
	return answer
}
