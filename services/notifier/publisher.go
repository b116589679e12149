package notifier

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// herald notes in LIFECYCLE the turns that other streams hold as facts: each exactly
// once, also over restarts, and beside the herald of another notifier.
//
//	DIRECTORIES, INSTANCES, NOTIFICATIONS ─► Turns ─► not noted yet? ─► LIFECYCLE
//	                                                     ▲                 │
//	                                                     └──── causes ◄────┘
//
// A note names its cause, and is published on the condition that LIFECYCLE ends where
// this herald has read it to. LIFECYCLE drops its oldest notes, so what was noted last of
// each stream stands in DELIVERIES as well: a start reads LIFECYCLE from there on only.
type herald struct {
	bus  *bus.Bus
	fold *bus.Fold // of LIFECYCLE

	mu    sync.Mutex
	noted map[string]events.Cause // the last one noted, by stream
	// unmarked is what was noted last of a stream and not kept in DELIVERIES yet.
	unmarked map[string]events.TurnDerived
}

func newHerald(b *bus.Bus) *herald {
	h := &herald{bus: b, noted: map[string]events.Cause{}, unmarked: map[string]events.TurnDerived{}}
	// What cannot be read is no note of a herald.
	h.fold = bus.NewFold(b, &h.mu, bus.FoldConfig{Recovery: bus.Abort, Quiet: true, OnPublished: h.published})
	return h
}

// heraldPause lies between a herald that failed and the next.
const heraldPause = 250 * time.Millisecond

// keepHeralding notes turns until ctx ends. Whatever goes wrong, a new herald begins from the log.
func keepHeralding(ctx context.Context, b *bus.Bus, log *slog.Logger) {
	for {
		err := newHerald(b).run(ctx)
		if ctx.Err() != nil {
			return
		}
		log.Warn("turns are derived again", "error", err)
		if !wait.Sleep(ctx, heraldPause) {
			return
		}
	}
}

// run notes turns until something goes wrong or ctx ends. The facts of a stream are read
// from the first on: a turn may need what an earlier fact said.
func (h *herald) run(ctx context.Context) error {
	from, err := h.begin(ctx)
	if err != nil {
		return fmt.Errorf("learn what was noted last: %w", err)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return h.fold.Follow(ctx, bus.Source{Stream: events.StreamLifecycle, From: from, Evolve: h.evolve})
	})
	g.Go(func() error { return h.mark(ctx) })
	for _, stream := range TurnSources() {
		g.Go(func() error { return h.derive(ctx, stream) })
	}
	err = g.Wait()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), markAge)
	defer cancel()
	return errors.Join(err, h.markAll(last))
}

// begin learns from DELIVERIES what was noted last, and returns from where LIFECYCLE must
// be read to know what was noted since.
func (h *herald) begin(ctx context.Context) (from uint64, err error) {
	derived := map[string]events.TurnDerived{}
	err = h.bus.Newest(ctx, events.StreamDeliveries, events.DerivedSubject, func(fact events.Fact) {
		if f, ok := fact.(*events.TurnDerived); ok {
			derived[f.Cause.Stream] = *f
		}
	})
	if err != nil {
		return 0, err
	}
	lifecycle, err := h.bus.State(ctx, events.StreamLifecycle)
	if err != nil {
		return 0, err
	}
	from = lifecycle.Last + 1
	for _, stream := range TurnSources() {
		f := derived[stream] // of a stream without one, whatever LIFECYCLE still holds is read
		h.noted[stream] = f.Cause
		from = min(from, f.Note)
	}
	return max(from, lifecycle.First), nil
}

// evolve takes a fact of LIFECYCLE. It runs under the lock.
func (h *herald) evolve(_ uint64, fact events.Fact) {
	if f, ok := fact.(*events.LifecycleNoted); ok && f.Cause != nil && !h.isNoted(*f.Cause) {
		h.noted[f.Cause.Stream] = *f.Cause
	}
}

func (h *herald) isNoted(cause events.Cause) bool { return !later(cause, h.noted[cause.Stream]) }

// later reports whether a cause comes behind another one of its stream.
func later(c, than events.Cause) bool {
	if c.Sequence != than.Sequence {
		return c.Sequence > than.Sequence
	}
	return c.Part > than.Part || than.Stream == ""
}

// derive notes the turns of a stream until ctx ends, once it is known what was noted.
func (h *herald) derive(ctx context.Context, stream string) error {
	if err := h.fold.CatchUp(ctx, events.StreamLifecycle); err != nil {
		return err
	}
	turns := NewTurns()
	return h.bus.FollowFacts(ctx, stream, func() {}, func(seq uint64, fact events.Fact) error {
		for part, turn := range turns.Next(fact) {
			turn.Cause = &events.Cause{Stream: stream, Sequence: seq, Part: part}
			if err := h.note(ctx, turn); err != nil {
				return err
			}
		}
		return nil
	})
}

// note publishes a note unless it is there, and returns when it is. One that is under way when ctx ends is
// given a moment: stored without its acknowledgement, it would be missing from the last mark.
func (h *herald) note(ctx context.Context, turn events.LifecycleNoted) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	through, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(markAge, cancel) })()
	err := h.fold.Reconcile(through, events.StreamLifecycle, func() events.Fact {
		if h.isNoted(*turn.Cause) {
			return nil
		}
		return &turn
	})
	if err != nil {
		return fmt.Errorf("note %s: %w", turn.What, err)
	}
	return nil
}

// published remembers a note of this herald for the next mark.
func (h *herald) published(seq uint64, fact events.Fact) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if f, ok := fact.(*events.LifecycleNoted); ok {
		h.unmarked[f.Cause.Stream] = events.TurnDerived{Cause: *f.Cause, Note: seq}
	}
}

// markAge is how often it is kept in DELIVERIES what was noted last. Until then LIFECYCLE
// says it, which takes longer to drop a note.
const markAge = time.Second

// mark keeps what was noted last of each stream, until ctx ends.
func (h *herald) mark(ctx context.Context) error {
	for {
		select {
		case <-wait.Tick(markAge):
			if err := h.markAll(ctx); err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// markAll leaves what it could not keep to the next call.
func (h *herald) markAll(ctx context.Context) error {
	h.mu.Lock()
	unmarked := maps.Clone(h.unmarked)
	h.mu.Unlock()
	for stream, mark := range unmarked {
		mark.At = events.InstantOf(time.Now())
		if _, err := h.bus.Publish(ctx, events.StreamDeliveries, &mark); err != nil {
			return fmt.Errorf("keep what was noted last: %w", err)
		}
		h.mu.Lock()
		if h.unmarked[stream].Note == mark.Note {
			delete(h.unmarked, stream)
		}
		h.mu.Unlock()
	}
	return nil
}
