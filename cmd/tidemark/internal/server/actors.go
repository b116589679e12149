package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/oklog/run"
)

// actor is a long-running part of the process.
type actor struct {
	name string
	// run blocks until ctx ends, and then returns nil.
	run func(ctx context.Context) error
	// stopTimeout is how long the actor may take to stop. After that, the shutdown continues without it.
	stopTimeout time.Duration
}

// errStop is returned by the actor that waits for the stop signal.
var errStop = errors.New("asked to stop")

// runActors starts all actors and runs until ctx ends or an actor returns. It then stops them in the given order: each
// has returned or timed out before the next is cancelled. It returns the errors of all actors.
//
// run.Group starts the actors and interrupts them in order. The interrupt functions do the waiting.
func runActors(ctx context.Context, log *slog.Logger, actors []actor) error {
	var group run.Group
	var failures failures
	stop, cancel := context.WithCancel(ctx)
	defer cancel()
	waitForStop := func() error {
		<-stop.Done()
		return errStop
	}
	group.Add(waitForStop, func(error) { cancel() })

	for _, a := range actors {
		// The stop signal must not cancel all actors at once.
		actorCtx, end := context.WithCancel(context.WithoutCancel(ctx))
		running := &runningActor{
			actor: a, ctx: actorCtx, cancel: end, log: log,
			ended: make(chan struct{}), abandoned: make(chan struct{}),
		}
		group.Add(func() error { return failures.add(running.execute()) }, running.interrupt)
	}
	if err := group.Run(); errors.Is(err, errStop) {
		log.Info("stopped")
	}
	return failures.joined()
}

// failures collects the errors of actors.
type failures struct {
	mu  sync.Mutex
	all []error
}

func (f *failures) add(err error) error {
	if err != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.all = append(f.all, err)
	}
	return err
}

func (f *failures) joined() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return errors.Join(f.all...)
}

// runningActor is an actor in the run.Group.
type runningActor struct {
	actor
	ctx       context.Context //nolint:containedctx // of the actor: interrupt ends it
	cancel    context.CancelFunc
	log       *slog.Logger
	ended     chan struct{}
	abandoned chan struct{}
}

// execute runs the actor until it returns or is abandoned. It returns nil only for a clean stop after interrupt.
func (r *runningActor) execute() error {
	var err error
	go func() {
		defer close(r.ended)
		err = r.run(r.ctx)
	}()
	select {
	case <-r.ended:
	case <-r.abandoned:
		r.log.Error("a part did not stop", "part", r.name, "after", r.stopTimeout)
		return fmt.Errorf("%s: it did not stop within %s", r.name, r.stopTimeout)
	}
	switch {
	case r.ctx.Err() != nil && (err == nil || errors.Is(err, context.Canceled)):
		r.log.Debug("a part stopped", "part", r.name)
		return nil
	case err == nil:
		err = errors.New("it ended unexpectedly")
	}
	r.log.Error("a part failed", "part", r.name, "error", err)
	return fmt.Errorf("%s: %w", r.name, err)
}

// interrupt cancels the actor and waits for it. The group calls it once.
func (r *runningActor) interrupt(error) {
	r.cancel()
	limit := time.NewTimer(r.stopTimeout)
	defer limit.Stop()
	select {
	case <-r.ended:
	case <-limit.C:
		close(r.abandoned)
	}
}
