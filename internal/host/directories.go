package host

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
)

// Runner holds one directory in the role of its service.
type Runner interface {
	comparable
	Directory() *Directory
	// Run holds the directory until ctx ends.
	Run(ctx context.Context)
}

// Directories are those that a service holds, each run by a goroutine of its own.
type Directories[R Runner] struct {
	mu      sync.Mutex
	ctx     context.Context //nolint:containedctx // of the service: a directory outlives the request that acquires it
	held    map[events.DirectoryID]R
	running sync.WaitGroup
}

// Begin lets directories be started. They end with ctx, and wait returns when all have.
func (s *Directories[R]) Begin(ctx context.Context) (wait func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ctx, s.held = ctx, map[events.DirectoryID]R{}
	return s.running.Wait
}

// Context returns what Begin was given.
func (s *Directories[R]) Context() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ctx
}

// Go runs work that may outlive its directory, and is waited for like one.
func (s *Directories[R]) Go(work func()) { s.running.Go(work) }

// AwaitClosed waits for the directories if the service is ending, and returns at once if it is not.
func (s *Directories[R]) AwaitClosed() {
	if s.Context().Err() != nil {
		s.running.Wait()
	}
}

// Start runs what create returns. A directory that is held already goes on under the new assignment.
func (s *Directories[R]) Start(a events.Assignment, create func() R) R {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r, held := s.held[a.Directory]; held {
		r.Directory().Tenure.Renew(a)
		return r
	}
	r := create()
	d := r.Directory()
	var ctx context.Context
	ctx, d.Cancel = context.WithCancel(s.ctx)
	s.held[d.ID] = r
	s.running.Go(func() {
		defer close(d.ended)
		r.Run(ctx)
	})
	return r
}

// Stop ends a runner, waits for it, and forgets it. One that has taken its place stays.
func (s *Directories[R]) Stop(r R) {
	d := r.Directory()
	d.Cancel()
	<-d.ended
	s.forget(r)
}

// StopWithin is Stop for a runner that may hang in its disk. One that has not ended in time is left behind: it answers
// nothing any more, its tenure is over, and its files stay locked until it ends. The caller sees to it that it takes
// nothing either.
func (s *Directories[R]) StopWithin(r R, wait time.Duration) (ended bool) {
	d := r.Directory()
	d.Cancel()
	defer s.forget(r)
	select {
	case <-d.ended:
		return true
	case <-time.After(wait):
		d.Log.Error("the copy here does not close, and is left behind; the journal has all that was acknowledged")
		d.leave()
		d.Tenure.resign()
		return false
	}
}

func (s *Directories[R]) forget(r R) {
	d := r.Directory()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held[d.ID] == r {
		delete(s.held, d.ID)
	}
}

// Get returns the runner of a directory, the zero value if it is not held.
func (s *Directories[R]) Get(id events.DirectoryID) R {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held[id]
}

// All returns the runners, in no order.
func (s *Directories[R]) All() []R {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.AppendSeq(make([]R, 0, len(s.held)), maps.Values(s.held))
}
