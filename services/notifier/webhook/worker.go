package webhook

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	// consumerRetention is how long the position of a URL that no notifier uses is retained.
	consumerRetention = 30 * 24 * time.Hour
	reopenDelay       = 250 * time.Millisecond
	errorBytesMax     = 512
)

// worker delivers the messages of one durable consumer to one endpoint.
type worker struct {
	*Service
	endpoint Endpoint
	poster   *poster
	stream   string
	consumer bus.DurableConfig

	refusals int    // consecutive refusals of the event in flight
	inFlight uint64 // its sequence

	mu      sync.Mutex // protects the fields below
	reader  *bus.Durable
	failing string // why the last attempt failed
}

// letter is an event to be delivered.
type letter struct {
	sequence uint64 // in LIFECYCLE
	event    events.LifecycleNoted
}

// run delivers until ctx ends.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		err := w.consume(ctx)
		if ctx.Err() != nil {
			return
		}
		w.log.Warn("reading events for a webhook failed; retrying", "webhook", w.endpoint, "stream", w.stream, "error", err)
		if !wait.Sleep(ctx, reopenDelay) {
			return
		}
	}
}

// consume opens the durable consumer, and handles its messages until an error occurs.
func (w *worker) consume(ctx context.Context) error {
	reader, err := w.bus.OpenDurable(ctx, w.stream, w.consumer)
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.reader = reader
	w.mu.Unlock()
	for {
		d, err := reader.Next(ctx)
		if err != nil {
			return err
		}
		if err := w.handle(ctx, &d); err != nil {
			return err
		}
	}
}

// handle makes one delivery attempt for a message, and acknowledges the message or, after the retry delay, requeues it.
func (w *worker) handle(ctx context.Context, d *bus.Delivery) error {
	l, ok := w.decode(d)
	if !ok {
		return d.Done(ctx)
	}
	body, err := Encode(w.site.UUID, w.site.Name, l.sequence, l.event)
	if err != nil {
		w.log.Error("event skipped: it cannot be encoded", "sequence", l.sequence, "error", err)
		return d.Done(ctx)
	}
	outcome := w.attempt(ctx, d, EventID(l.sequence), body)
	if ctx.Err() != nil {
		// This notifier is stopping. Give the message back now, so that the next one need not wait for a redelivery.
		return d.Again(0)
	}
	return w.finishAttempt(ctx, d, l, outcome)
}

// decode returns the lifecycle event in a message of the worker's stream, which is either a new event or one that an
// operator has asked to send again. It returns false if the message is unreadable or has nothing to deliver.
func (w *worker) decode(d *bus.Delivery) (letter, bool) {
	fact, err := events.Unmarshal(d.Data)
	if err != nil {
		w.log.Error("message skipped: it cannot be read", "stream", w.stream, "sequence", d.Sequence, "error", err)
		return letter{}, false
	}
	switch f := fact.(type) {
	case *events.LifecycleNoted:
		return letter{d.Sequence, *f}, true
	case *events.LetterResent:
		return letter{f.Sequence, f.Turn}, true
	}
	return letter{}, false
}

// attempt posts an event while it keeps the message assigned to this worker.
func (w *worker) attempt(ctx context.Context, d *bus.Delivery, id string, body []byte) (o Outcome) {
	w.whileAssigned(ctx, d, func() { o = w.poster.post(ctx, id, body) })
	return o
}

// whileAssigned runs f, and meanwhile keeps telling the NATS server that the message d is being worked on, so that the
// server does not deliver d again. The worker also sleeps through its retry delays in this way, instead of asking the
// server for a delayed redelivery. The server would time that delay by the wall clock, and so wait longer if the clock
// were set back.
func (w *worker) whileAssigned(ctx context.Context, d *bus.Delivery, f func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		for range wait.Every(ctx, w.timeouts.Redelivery/3) {
			if err := d.Working(); err != nil {
				w.log.Debug("an event may be delivered twice at once", "webhook", w.endpoint, "error", err)
			}
		}
	})
	f()
}

// finishAttempt acknowledges a message if the event was accepted or is abandoned. Otherwise it waits out the retry
// delay, and requeues the message.
func (w *worker) finishAttempt(ctx context.Context, d *bus.Delivery, l letter, o Outcome) error {
	if w.inFlight != l.sequence {
		w.inFlight = l.sequence
		w.refusals = 0
	}
	if o.Refused() {
		w.refusals++
	} else {
		w.refusals = 0
	}

	now := time.Now()
	// running comes from the monotonic clock. So began plus running is what the system clock would read if it had not
	// been set since.
	running := now.Sub(w.began)
	age := ageOf(d.Stored, now, w.began.Add(running))
	attempts := Attempts{Tries: d.Tries, Refusals: w.refusals, Age: age, Running: running}
	step, delay := w.policy.Decide(o, attempts, rand.Float64())
	w.recordOutcome(o, step)
	switch step {
	case Deliver:
		return d.Done(ctx)
	case Abandon:
		if err := w.abandon(ctx, d.Tries, l, o); err != nil {
			return err
		}
		return d.Done(ctx)
	case Retry:
	}
	w.log.Debug("webhook delivery will be retried",
		"webhook", w.endpoint, "sequence", l.sequence, "tries", d.Tries, "outcome", o.String(), "wait", delay)
	w.whileAssigned(ctx, d, func() { wait.Sleep(ctx, delay) })
	return d.Again(0)
}

// recordOutcome updates the metrics and the failure status after an attempt.
func (w *worker) recordOutcome(o Outcome, step Step) {
	failing := ""
	if step != Deliver {
		failing = shorten(o.String())
		w.metrics.failures.WithLabelValues(w.labels()...).Inc()
	} else {
		w.metrics.deliveries.WithLabelValues(w.labels()...).Inc()
	}
	w.mu.Lock()
	began := w.failing == "" && failing != ""
	ended := w.failing != "" && failing == ""
	w.failing = failing
	w.mu.Unlock()
	switch {
	case began:
		w.log.Warn("a webhook fails", "webhook", w.endpoint, "outcome", failing)
	case ended:
		w.log.Info("a webhook works again", "webhook", w.endpoint)
	}
}

func (w *worker) labels() []string { return []string{w.endpoint.Name, w.endpoint.Host} }

// abandon gives up the delivery of an event, and stores the event as a dead letter, which an operator can send again or
// discard.
func (w *worker) abandon(ctx context.Context, tries uint64, l letter, o Outcome) error {
	dead := &events.LetterDied{
		Webhook: w.endpoint.Name, Host: w.endpoint.Host, Sequence: l.sequence, Turn: l.event,
		Tries: tries, Error: shorten(o.String()), At: events.InstantOf(time.Now()),
	}
	if _, err := w.bus.Publish(ctx, events.StreamDeliveries, dead); err != nil {
		return fmt.Errorf("abandon event %d: %w", l.sequence, err)
	}
	w.log.Log(ctx, slog.LevelError, "an event could not be delivered", "webhook", w.endpoint, "sequence", l.sequence,
		"what", string(l.event.What), "tries", tries, "outcome", dead.Error)
	return nil
}

// shorten cuts s to at most errorBytesMax bytes of valid UTF-8.
func shorten(s string) string {
	return strings.ToValidUTF8(s[:min(len(s), errorBytesMax)], "")
}
