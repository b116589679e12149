package webhook

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	// idleMax is how long a URL's position is kept that no notifier asks for.
	idleMax       = 30 * 24 * time.Hour
	pause         = 250 * time.Millisecond
	errorBytesMax = 512
)

// worker delivers to one endpoint what one place in a stream gives it.
type worker struct {
	*Service
	endpoint Endpoint
	poster   *poster
	stream   string
	place    bus.DurableConfig

	refusals int    // in a row, of the note that is under way
	note     uint64 // its sequence

	mu      sync.Mutex // protects what follows
	reader  *bus.Durable
	failing string // why the last try failed
}

// letter is a note on its way.
type letter struct {
	sequence uint64 // in LIFECYCLE
	turn     events.LifecycleNoted
}

// run delivers until ctx ends.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		err := w.read(ctx)
		if ctx.Err() != nil {
			return
		}
		w.log.Warn("notes for a webhook are read again", "webhook", w.endpoint, "stream", w.stream, "error", err)
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

func (w *worker) read(ctx context.Context) error {
	reader, err := w.bus.OpenDurable(ctx, w.stream, w.place)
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

// handle makes one try with a message, and answers for it.
func (w *worker) handle(ctx context.Context, d *bus.Delivery) error {
	l, ok := w.open(d)
	if !ok {
		return d.Done(ctx)
	}
	body, err := Encode(w.site.UUID, w.site.Name, l.sequence, l.turn)
	if err != nil {
		w.log.Error("note passed over: it cannot be told", "sequence", l.sequence, "error", err)
		return d.Done(ctx)
	}
	outcome := w.try(ctx, d, EventID(l.sequence), body)
	if ctx.Err() != nil {
		return d.Again(0) // the next notifier need not wait
	}
	return w.answer(ctx, d, l, outcome)
}

// open reads a message: false for one that is not to be delivered.
func (w *worker) open(d *bus.Delivery) (letter, bool) {
	fact, err := events.Unmarshal(d.Data)
	if err != nil {
		w.log.Error("message passed over: it cannot be read", "stream", w.stream, "sequence", d.Sequence, "error", err)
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

// try posts.
func (w *worker) try(ctx context.Context, d *bus.Delivery, id string, body []byte) (o Outcome) {
	w.keeping(ctx, d, func() { o = w.poster.post(ctx, id, body) })
	return o
}

// keeping keeps a message from being given to somebody else while f runs. A pause between two
// tries is made here, too: the server would make it by the wall clock, and as much longer as
// that is set back meanwhile.
func (w *worker) keeping(ctx context.Context, d *bus.Delivery, f func()) {
	ctx, cancel := context.WithCancel(ctx)
	var keeping sync.WaitGroup
	defer keeping.Wait()
	defer cancel()
	keeping.Go(func() {
		tick := time.NewTicker(w.timeouts.Redelivery / 3)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
			if err := d.Working(); err != nil {
				w.log.Debug("a note may be tried twice at once", "webhook", w.endpoint, "error", err)
			}
		}
	})
	f()
}

// answer does what was decided about a try.
func (w *worker) answer(ctx context.Context, d *bus.Delivery, l letter, o Outcome) error {
	if w.note != l.sequence {
		w.note, w.refusals = l.sequence, 0
	}
	if o.Refused() {
		w.refusals++
	} else {
		w.refusals = 0
	}
	now := time.Now()
	running := now.Sub(w.began) // by the monotonic clock
	age := ageOf(d.Stored, now, w.began.Add(running))
	step, delay := w.policy.Decide(o, Tried{d.Tries, w.refusals, age, running}, rand.Float64())
	w.count(o, step)
	switch step {
	case Deliver:
		return d.Done(ctx)
	case Bury:
		if err := w.bury(ctx, d.Tries, l, o); err != nil {
			return err
		}
		return d.Done(ctx)
	case Again:
	}
	w.log.Debug("a webhook is tried again", "webhook", w.endpoint, "sequence", l.sequence, "tries", d.Tries, "outcome", o.String(), "wait", delay)
	w.keeping(ctx, d, func() { wait.Sleep(ctx, delay) })
	return d.Again(0)
}

// count keeps what a try came to.
func (w *worker) count(o Outcome, step Step) {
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

// bury makes a dead letter of a note.
func (w *worker) bury(ctx context.Context, tries uint64, l letter, o Outcome) error {
	dead := &events.LetterDied{
		Webhook: w.endpoint.Name, Host: w.endpoint.Host, Sequence: l.sequence, Turn: l.turn,
		Tries: tries, Error: shorten(o.String()), At: events.InstantOf(time.Now()),
	}
	if _, err := w.bus.Publish(ctx, events.StreamDeliveries, dead); err != nil {
		return fmt.Errorf("give up note %d: %w", l.sequence, err)
	}
	w.log.Log(ctx, slog.LevelError, "a note could not be delivered", "webhook", w.endpoint, "sequence", l.sequence,
		"what", string(l.turn.What), "tries", tries, "outcome", dead.Error)
	return nil
}

func shorten(s string) string {
	if len(s) > errorBytesMax {
		return s[:errorBytesMax]
	}
	return s
}
