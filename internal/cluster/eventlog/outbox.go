// Package eventlog publishes to the stream LIFECYCLE the events that only this process observes: that it opens or
// closes a directory, that a copy is late, that histories have diverged. The notifier derives the other events from the
// facts in other streams.
//
// Publishing blocks nothing: events are queued in memory, and each is retried until it is stored. Queued events are
// lost when the process dies, and the oldest when there are more than 32768.
//
// An ongoing condition (see [events.Lifecycle.EndedBy]) gets one event when it begins and one when it ends. A process
// that starts in between, or the next node, does not repeat them: the newer of the two in LIFECYCLE shows the state. A
// failing directory is retried indefinitely, so a failure for the same reason is published once an hour.
package eventlog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	queueMax = 1 << 15 // all directories of a large site, at once
	// drainTimeout is how long an exiting process tries to store the queued events.
	drainTimeout  = 2 * time.Second
	retryDelayMin = 250 * time.Millisecond
	retryDelayMax = 5 * time.Second
	// repeatInterval is how often a persistent failure is published again.
	repeatInterval = time.Hour
)

// Outbox queues the events of a process, and stores them in order.
type Outbox struct {
	bus  *bus.Bus
	log  *slog.Logger
	wake chan struct{} // holds a token while the queue may be non-empty

	mu    sync.Mutex
	queue []queued
}

type queued struct {
	event  events.LifecycleNoted // an empty What marks a flush, which stores nothing
	still  func() bool           // whether the event still applies; nil: it does
	once   bool                  // see EmitOnce
	stored chan struct{}         // closed when it has left the queue
}

// NewOutbox returns an outbox that stores nothing before Start.
func NewOutbox(b *bus.Bus, log *slog.Logger) *Outbox {
	return &Outbox{bus: b, log: log, wake: make(chan struct{}, 1)}
}

// Emit queues an event. The returned channel is closed when the event is stored, skipped as redundant, or dropped.
func (o *Outbox) Emit(event events.LifecycleNoted) (stored <-chan struct{}) {
	return o.EmitWhile(event, nil)
}

// EmitWhile queues an event that begins a condition, which may end before the event is stored. The callback still is
// asked just before storing, and reports whether the condition still holds. If not, the event is skipped, because it
// would otherwise follow the ending event that another process has published. The returned channel is closed when the
// event has left the queue.
func (o *Outbox) EmitWhile(event events.LifecycleNoted, still func() bool) (stored <-chan struct{}) {
	return o.enqueue(queued{event: event, still: still, stored: make(chan struct{})})
}

// EmitOnce queues an event that is derived from durable state, and that carries the time of that state. The event is
// skipped if its subject already has an event that is at least as new, so a restarted process can safely emit it again.
// The returned channel is closed when the event has left the queue.
func (o *Outbox) EmitOnce(event events.LifecycleNoted) (stored <-chan struct{}) {
	return o.enqueue(queued{event: event, once: true, stored: make(chan struct{})})
}

// Flush returns a channel that is closed when all currently queued events have left the queue.
func (o *Outbox) Flush() (stored <-chan struct{}) {
	return o.enqueue(queued{stored: make(chan struct{})})
}

// enqueue appends q to the queue, and drops the oldest events if the queue is full. The returned channel is closed when
// q has left the queue.
func (o *Outbox) enqueue(q queued) (stored <-chan struct{}) {
	o.mu.Lock()
	o.queue = append(o.queue, q)
	var lost []queued
	if extra := len(o.queue) - queueMax; extra > 0 {
		lost = o.queue[:extra:extra]
		o.queue = o.queue[extra:]
	}
	o.mu.Unlock()
	for _, l := range lost {
		o.drop(l, errors.New("too many are queued"))
	}
	wait.Wake(o.wake)
	return q.stored
}

func (o *Outbox) drop(q queued, why error) {
	o.log.Warn("lifecycle event dropped", "what", string(q.event.What), "directory", q.event.Pool+q.event.Path, "error", why)
	close(q.stored)
}

// Start stores events in the background until stop is called, even after ctx ends. stop waits at most drainTimeout for
// the queue to drain.
func (o *Outbox) Start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	ending := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		o.run(ctx, ending)
	}()
	return func() {
		close(ending)
		late := time.AfterFunc(drainTimeout, func() { cancel(errors.New("the process ends")) })
		<-ended
		late.Stop()
		cancel(nil)
	}
}

// run stores queued events, and returns when ending is closed and the queue is empty. After ctx ends it drops them.
func (o *Outbox) run(ctx context.Context, ending <-chan struct{}) {
	for {
		for q, ok := o.next(); ok; q, ok = o.next() {
			if q.event.What != "" { // an empty event comes from Flush, and is not stored
				if err := o.store(ctx, q); err != nil {
					o.drop(q, err)
					continue
				}
			}
			close(q.stored)
		}
		// New events take precedence over ending.
		select {
		case <-o.wake:
			continue
		default:
		}
		select {
		case <-o.wake:
		case <-ending:
			return
		}
	}
}

func (o *Outbox) next() (queued, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.queue) == 0 {
		return queued{}, false
	}
	q := o.queue[0]
	o.queue = o.queue[1:]
	return q, true
}

// store retries until an event is stored, or ctx ends.
func (o *Outbox) store(ctx context.Context, q queued) error {
	for attempt := 0; ; attempt++ {
		err := o.tryStore(ctx, q)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return errors.Join(context.Cause(ctx), err)
		case errors.Is(err, bus.ErrOvertaken): // the subject got another event meanwhile, so check again at once
			continue
		}
		o.log.Debug("retrying a lifecycle event", "what", string(q.event.What), "error", err)
		wait.Sleep(ctx, wait.Delay(retryDelayMin, retryDelayMax, attempt))
	}
}

// tryStore makes one attempt to store an event. It returns nil without storing if the event is already there, or no
// longer applies. It does the same if the event begins or ends a condition that the stream already shows as begun or
// ended, or if it repeats a recent failure.
func (o *Outbox) tryStore(ctx context.Context, q queued) error {
	event := q.event
	same, err := newestStored(ctx, o.bus, event)
	if err != nil {
		return err
	}
	if same.event.At == event.At && same.event.Node == event.Node && same.sequence > 0 {
		return nil // an earlier attempt has stored the event, but its acknowledgement was lost
	}
	if q.once && same.event.At >= event.At {
		return nil
	}
	if other, paired := counterpart(event); paired {
		opposite, err := newestStored(ctx, o.bus, other)
		if err != nil {
			return err
		}
		if same.sequence > opposite.sequence { // the stream already shows the condition in this state
			return nil
		}
	}
	if repeat, err := o.isRepeat(ctx, event, same); repeat || err != nil {
		return err
	}
	if q.still != nil && !q.still() {
		return nil
	}
	_, err = o.bus.PublishOver(ctx, events.StreamLifecycle, same.sequence, &event)
	return err
}

// isRepeat reports whether an event only repeats a recent failure of a directory, and so need not be published. before
// is the last stored event of the same subject. The event is a repeat if before has the same node and reason, is less
// than repeatInterval old, and the directory has not been opened since.
func (o *Outbox) isRepeat(ctx context.Context, event events.LifecycleNoted, before storedEvent) (bool, error) {
	isFailure := event.What == events.Failed || event.What == events.LostTail
	if !isFailure || before.sequence == 0 {
		return false, nil
	}
	sameFailure := before.event.Node == event.Node && before.event.Detail == event.Detail
	recent := event.At.Sub(before.event.At).Abs() < repeatInterval
	if !sameFailure || !recent {
		return false, nil
	}
	opened := event
	opened.What = events.Opened
	lastOpened, err := newestStored(ctx, o.bus, opened)
	return err == nil && lastOpened.sequence < before.sequence, err
}

// counterpart returns the other half of a pair of events that begin and end a condition: the ending event for a
// beginning event, and the reverse. paired is false if the event belongs to no such pair.
func counterpart(event events.LifecycleNoted) (other events.LifecycleNoted, paired bool) {
	other = event
	if other.What, paired = event.What.EndedBy(); !paired {
		other.What, paired = event.What.Ends()
	}
	return other, paired
}

// storedEvent is an event with its sequence; zero for none.
type storedEvent struct {
	sequence uint64
	event    events.LifecycleNoted
}

// newestStored returns the newest stored event with the same subject as event; zero if there is none.
func newestStored(ctx context.Context, b *bus.Bus, event events.LifecycleNoted) (storedEvent, error) {
	m, err := b.Last(ctx, events.StreamLifecycle, event.Subject())
	if errors.Is(err, bus.ErrNotFound) {
		return storedEvent{}, nil
	}
	if err != nil {
		return storedEvent{}, err
	}
	n := storedEvent{sequence: m.Sequence}
	if fact, err := events.Unmarshal(m.Data); err == nil {
		if f, ok := fact.(*events.LifecycleNoted); ok {
			n.event = *f
		}
	}
	return n, nil
}

// Ongoing reports whether a condition is still in effect, according to the stream LIFECYCLE. event is the event that
// begins the condition. It is in effect if that event was stored after the last event that ends it.
func Ongoing(ctx context.Context, b *bus.Bus, event events.LifecycleNoted) (bool, error) {
	begun, err := newestStored(ctx, b, event)
	if err != nil || begun.sequence == 0 {
		return false, err
	}
	other, paired := counterpart(event)
	if !paired {
		return false, fmt.Errorf("%s does not last", event.What)
	}
	ended, err := newestStored(ctx, b, other)
	return begun.sequence > ended.sequence, err
}
