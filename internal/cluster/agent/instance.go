// Package agent is the agent of a service that hosts directories: it sends the service's heartbeats, and runs and
// answers the notifier's acquire and release requests.
//
//	roll call ───► heartbeat ───────────────► notifier
//	control   ───► decode ─► queue of the directory ─► Host ─► answer
//
// Invariants:
//
//   - An operation runs at most once in one run of the agent, however often it is delivered. A duplicate waits for the
//     answer, or gets the stored one.
//   - The operations of one directory run one at a time, in order of arrival. Those of different directories run
//     concurrently.
//   - A request for another incarnation is never run. It is answered with fenced, and with the agent's own incarnation
//     in the assignment, so that it is not mistaken for the addressee's answer.
//   - A request that the end of the agent interrupts is not answered: the notifier answers for an instance that is
//     gone.
//   - An incarnation that is gone never returns. If INSTANCES shows that it was declared dead or replaced, or a
//     directory finds that it was fenced, the agent releases everything. Only then does it announce the service again,
//     as a new incarnation.
//
// # An incarnation
//
//	           registered               gone by the log, or fenced
//	announced ───────────► serving ───────────────────────────────► releasing
//	    ▲                                                               │ all is released
//	    │ no other process has the name                                 ▼
//	    └──────────── a new incarnation ◄──────────────────────────── waiting
//
// A process that was stopped (SIGSTOP, a partition) for longer than the notifier's timeout finds its removal in
// INSTANCES as soon as it continues. If a notifier was wrong, or two disagree, the only cost is that it releases
// everything and starts over; no directory is open twice. Of two processes with one name the newer has it, and the
// older waits until that is gone. Otherwise each would end the other forever.
//
// Where the log is replicated, an incarnation takes a lease (package lease) before it is announced, and is also gone
// when it finds the lease revoked. There the older of two processes keeps the name, for as long as it renews.
package agent

import (
	"context"
	"log/slog"
	"sync"

	"tidemark/events"
	"tidemark/internal/cluster/site"
)

// Host opens and closes directories. The agent never calls it concurrently for one directory.
//
// Both methods are repeated after an uncertain outcome, so both are idempotent. Acquiring a directory that is already
// open in the same role returns its mark. Releasing one that is not open succeeds, quiesced. With Demote the ownership
// is first ended in the journal, whether the directory is open or not. A failed Acquire leaves nothing open. After a
// failed Release the state is uncertain, and the directory is acquired again if it is to stay. A promotion that took
// effect and whose answer was lost is repeated. Errors are answered by their [fault.Code]; ctx ends with the agent.
type Host interface {
	// Acquire opens a directory, and returns the mark at which it starts.
	Acquire(ctx context.Context, r *events.AcquireRequested) (events.Mark, error)
	// Release closes a directory, and returns its last mark. quiesced means that nothing of the directory is in progress
	// any more.
	Release(ctx context.Context, r *events.ReleaseRequested) (mark events.Mark, quiesced bool, err error)
}

// Fenceable is a [Host] that detects by itself that the log refuses its writes.
type Fenceable interface {
	// Fenced delivers the incarnation that was fenced.
	Fenced() <-chan string
}

// Closing is a [Host] whose directories close when the agent ends.
type Closing interface {
	// AwaitClosed returns when no directory is open any more, or at once if the directories are not closing.
	AwaitClosed()
}

// dispatcher receives control requests, runs them in order and caches the answers.
type dispatcher struct {
	node    site.Node
	service string
	host    Host
	log     *slog.Logger
	slots   chan struct{} // bounds what runs at a time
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

const (
	parallelMax = 32
	waitingMax  = 4096 // requests that wait or run
	answersMax  = 8192 // kept for duplicates from a notifier that lags by a whole take-over
)

func newDispatcher(node site.Node, service string, h Host, log *slog.Logger) *dispatcher {
	return &dispatcher{
		node: node, service: service, host: h, log: log,
		slots:    make(chan struct{}, parallelMax),
		calls:    map[string]*call{},
		last:     map[events.DirectoryID]*call{},
		acquired: map[events.DirectoryID]*events.AcquireRequested{},
	}
}

func (d *dispatcher) wait() {
	d.mu.Lock()
	d.closed = true
	d.mu.Unlock()
	d.running.Wait()
}
