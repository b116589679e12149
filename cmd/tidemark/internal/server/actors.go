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

// runActors starts the actors, which are the long-running parts of the process, and waits until ctx ends or an actor
// returns. It then stops the actors in the given order. Each actor has returned or timed out before the next one is
// cancelled. It returns the errors of all actors.
//
// run.Group starts the actors and calls their interrupt functions in order. Each interrupt function waits for its
// actor.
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

// execute runs the actor until it returns, or until interrupt gives up waiting for it to stop. It returns nil only if
// the actor has stopped cleanly after it was cancelled.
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

// interrupt cancels the actor and waits until it has returned. After stopTimeout, interrupt abandons the actor, so that
// the shutdown continues. The run.Group calls interrupt once.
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
