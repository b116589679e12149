package host

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
)

// Runner hosts one directory in the role of its service.
type Runner interface {
	comparable
	Directory() *Directory
	// Run hosts the directory until ctx ends.
	Run(ctx context.Context)
}

// Directories is the set of directories that a service hosts. Each runs in its own goroutine.
type Directories[R Runner] struct {
	mu      sync.Mutex
	ctx     context.Context //nolint:containedctx // of the service: a directory outlives the request that acquires it
	runners map[events.DirectoryID]R
	running sync.WaitGroup
}

// Begin allows directories to be started. They stop when ctx ends, and wait blocks until all have stopped.
func (s *Directories[R]) Begin(ctx context.Context) (wait func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ctx, s.runners = ctx, map[events.DirectoryID]R{}
	return s.running.Wait
}

// Context returns the context passed to Begin.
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

// Start runs the runner that create returns. A directory that is already hosted continues under the new assignment.
func (s *Directories[R]) Start(a events.Assignment, create func() R) R {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r, held := s.runners[a.Directory]; held {
		r.Directory().Tenure.Renew(a)
		return r
	}
	r := create()
	d := r.Directory()
	var ctx context.Context
	ctx, d.Cancel = context.WithCancel(s.ctx)
	s.runners[d.ID] = r
	s.running.Go(func() {
		defer close(d.ended)
		r.Run(ctx)
	})
	return r
}

// Stop cancels a runner, waits for it, and removes it. A runner that has replaced it is not affected.
func (s *Directories[R]) Stop(r R) {
	d := r.Directory()
	d.Cancel()
	<-d.ended
	s.remove(r)
}

// StopWithin is Stop for a runner that may hang on disk I/O. A runner that does not end in time is abandoned: it serves
// no more requests, its fencing token is revoked, and its files stay locked until it ends. The caller must ensure that
// it receives no more input.
func (s *Directories[R]) StopWithin(r R, timeout time.Duration) (ended bool) {
	d := r.Directory()
	d.Cancel()
	defer s.remove(r)
	select {
	case <-d.ended:
		return true
	case <-time.After(timeout):
		d.Log.Error("the copy here does not close, and is abandoned; the journal has all that was acknowledged")
		d.abandon()
		d.Tenure.revoke()
		return false
	}
}

func (s *Directories[R]) remove(r R) {
	d := r.Directory()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.runners[d.ID] == r {
		delete(s.runners, d.ID)
	}
}

// Get returns the runner of a directory, or the zero value if the directory is not hosted.
func (s *Directories[R]) Get(id events.DirectoryID) R {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.runners[id]
}

// All returns the runners, in no order.
func (s *Directories[R]) All() []R {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.AppendSeq(make([]R, 0, len(s.runners)), maps.Values(s.runners))
}
