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

// eventPublisher publishes to LIFECYCLE the events that it derives from the facts of other streams. Each is published
// exactly once, even across restarts and with several notifiers.
//
//	DIRECTORIES, INSTANCES, NOTIFICATIONS ─► EventDeriver ─► not published yet? ─► LIFECYCLE
//	                                                                ▲                  │
//	                                                                └───── causes ◄────┘
//
// An event names its cause, and is appended on condition that LIFECYCLE still ends where this publisher read it.
// LIFECYCLE drops its oldest events, so the last published cause of each stream is also saved in DELIVERIES. A starting
// publisher reads LIFECYCLE only from there.
type eventPublisher struct {
	bus  *bus.Bus
	fold *bus.Fold // of LIFECYCLE

	mu        sync.Mutex
	published map[string]events.Cause // the last published cause, by stream
	// unsaved is the progress in each stream that is not in DELIVERIES yet.
	unsaved map[string]events.TurnDerived
	// refreshed is the sequence in LIFECYCLE that the progress of every stream has reached, saved or not.
	refreshed uint64
}

func newEventPublisher(b *bus.Bus) *eventPublisher {
	p := &eventPublisher{bus: b, published: map[string]events.Cause{}, unsaved: map[string]events.TurnDerived{}}
	// Any error aborts the fold, and so restarts the publisher. Unreadable messages are not logged: no publisher wrote
	// them.
	p.fold = bus.NewFold(b, &p.mu, bus.FoldConfig{Recovery: bus.Abort, Quiet: true, OnPublished: p.onPublished})
	return p
}

// publisherRestartDelay is the delay before a failed publisher is replaced.
const publisherRestartDelay = 250 * time.Millisecond

// publishEvents derives lifecycle events from the control streams and publishes them, until ctx ends. After any error
// it starts a new publisher, which reads from the streams how far publishing has come.
func publishEvents(ctx context.Context, b *bus.Bus, log *slog.Logger) {
	for {
		err := newEventPublisher(b).run(ctx)
		if ctx.Err() != nil {
			return
		}
		log.Warn("lifecycle event publisher restarts", "error", err)
		if !wait.Sleep(ctx, publisherRestartDelay) {
			return
		}
	}
}

// run publishes events until an error occurs or ctx ends. It reads each source stream from its newest snapshot, because
// an event may depend on earlier facts.
func (p *eventPublisher) run(ctx context.Context) error {
	from, err := p.loadProgress(ctx)
	if err != nil {
		return fmt.Errorf("load the publisher's progress: %w", err)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return p.fold.Follow(ctx, bus.Source{Stream: events.StreamLifecycle, From: from, Evolve: p.evolve})
	})
	g.Go(func() error { return p.saveLoop(ctx) })
	for _, stream := range EventSources() {
		g.Go(func() error { return p.derive(ctx, stream) })
	}
	err = g.Wait()
	saveCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), saveInterval)
	defer cancel()
	return errors.Join(err, p.saveProgress(saveCtx))
}

// loadProgress reads from the stream DELIVERIES up to which fact of each source stream the lifecycle events have been
// published. That progress is saved only now and then, so it may be outdated. loadProgress therefore returns the
// sequence from which LIFECYCLE must be read to find the events that were published later.
func (p *eventPublisher) loadProgress(ctx context.Context) (from uint64, err error) {
	derived := map[string]events.TurnDerived{}
	err = p.bus.Newest(ctx, events.StreamDeliveries, events.DerivedSubject, func(fact events.Fact) {
		if f, ok := fact.(*events.TurnDerived); ok {
			derived[f.Cause.Stream] = *f
		}
	})
	if err != nil {
		return 0, err
	}
	lifecycle, err := p.bus.State(ctx, events.StreamLifecycle)
	if err != nil {
		return 0, err
	}
	from = lifecycle.Last + 1
	for _, stream := range EventSources() {
		f := derived[stream] // without saved progress, all of LIFECYCLE is read
		p.published[stream] = f.Cause
		from = min(from, f.Note) // Note is the sequence in LIFECYCLE up to which the saved progress reaches
	}
	p.refreshed = from
	return max(from, lifecycle.First), nil
}

// evolve applies a fact of LIFECYCLE. It runs under the lock.
func (p *eventPublisher) evolve(_ uint64, fact events.Fact) {
	if f, ok := fact.(*events.LifecycleNoted); ok && f.Cause != nil && !p.isPublished(*f.Cause) {
		p.published[f.Cause.Stream] = *f.Cause
	}
}

func (p *eventPublisher) isPublished(cause events.Cause) bool {
	return !isAfter(cause, p.published[cause.Stream])
}

// isAfter reports whether the cause c comes after the cause than, in the same source stream. A cause identifies a
// lifecycle event by the sequence of the fact that it is derived from, and by its number among that fact's events. The
// zero cause stands for "nothing published yet", and precedes every other cause.
func isAfter(c, than events.Cause) bool {
	if c.Sequence != than.Sequence {
		return c.Sequence > than.Sequence
	}
	return c.Part > than.Part || than.Stream == ""
}

// derive publishes the lifecycle events that follow from the facts of one source stream, until ctx ends. It first reads
// LIFECYCLE to its end, to know which events are published already.
func (p *eventPublisher) derive(ctx context.Context, stream string) error {
	if err := p.fold.CatchUp(ctx, events.StreamLifecycle); err != nil {
		return err
	}
	deriver := NewEventDeriver()
	return p.bus.FollowFacts(ctx, stream, func() {}, func(seq uint64, fact events.Fact) error {
		for _, event := range deriver.Derive(stream, seq, fact) {
			if err := p.publish(ctx, event); err != nil {
				return err
			}
		}
		return nil
	})
}

// publish appends an event to the stream LIFECYCLE, unless some notifier has published it already. When ctx ends, an
// append in flight gets a short time to finish. If it were cancelled at once, the event might be stored without this
// publisher knowing, and so be missing from the progress that the publisher saves when it stops.
func (p *eventPublisher) publish(ctx context.Context, event events.LifecycleNoted) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	graceCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stopGrace := context.AfterFunc(ctx, func() { time.AfterFunc(saveInterval, cancel) })
	defer stopGrace()

	err := p.fold.Reconcile(graceCtx, events.StreamLifecycle, func() events.Fact {
		if p.isPublished(*event.Cause) {
			return nil
		}
		return &event
	})
	if err != nil {
		return fmt.Errorf("publish event %s: %w", event.What, err)
	}
	return nil
}

// refreshAfter is after how many events the progress of a stream without events is saved too. A starting publisher
// reads LIFECYCLE from the oldest progress on.
const refreshAfter = 1000

// onPublished notes that this publisher has appended an event to LIFECYCLE at the sequence seq, so that the next save
// of its progress includes the event. Every refreshAfter events, it also moves the progress of all other source streams
// up to seq. A starting publisher reads LIFECYCLE from the oldest progress on, so a source stream without events would
// otherwise make it read ever more.
func (p *eventPublisher) onPublished(seq uint64, fact events.Fact) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// The append succeeded only because this publisher had read all earlier events. So p.published is complete up to seq
	// for every source stream.
	if seq > p.refreshed+refreshAfter {
		for _, stream := range EventSources() {
			cause := p.published[stream]
			cause.Stream = stream
			p.unsaved[stream] = events.TurnDerived{Cause: cause, Note: seq}
		}
		p.refreshed = seq
	}
	if f, ok := fact.(*events.LifecycleNoted); ok {
		p.unsaved[f.Cause.Stream] = events.TurnDerived{Cause: *f.Cause, Note: seq}
	}
}

// saveInterval is how often progress is saved in DELIVERIES. LIFECYCLE covers the time between saves, because it
// retains events for longer. At shutdown it also bounds the append in flight and the final save.
const saveInterval = time.Second

// saveLoop saves the progress periodically until ctx ends.
func (p *eventPublisher) saveLoop(ctx context.Context) error {
	for wait.Receive(ctx, wait.Tick(saveInterval)) {
		if err := p.saveProgress(ctx); err != nil {
			return err
		}
	}
	return nil
}

// saveProgress stores in DELIVERIES how far the events of each source stream have been published, for the streams where
// that has changed. After an error, the next call saves the rest.
func (p *eventPublisher) saveProgress(ctx context.Context) error {
	p.mu.Lock()
	unsaved := maps.Clone(p.unsaved)
	p.mu.Unlock()
	for stream, progress := range unsaved {
		progress.At = events.InstantOf(time.Now())
		if _, err := p.bus.Publish(ctx, events.StreamDeliveries, &progress); err != nil {
			return fmt.Errorf("save the publisher's progress: %w", err)
		}
		p.mu.Lock()
		if p.unsaved[stream].Note == progress.Note { // otherwise newer progress has come meanwhile
			delete(p.unsaved, stream)
		}
		p.mu.Unlock()
	}
	return nil
}
