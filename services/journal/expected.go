package journal

import (
	"context"
	"maps"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
)

// pollInterval is how often a client that waits for its directory checks for it.
const pollInterval = 50 * time.Millisecond

// expected has the directories that this node is about to take over. Until the acquire arrives, only their pools are
// known, not their names.
type expected struct {
	mu sync.Mutex
	of map[events.DirectoryID]arrival
}

type arrival struct {
	pool  string
	until time.Time
}

// followMappings follows new mappings of directories to nodes, once any directory of the site has a cluster.
func (s *Service) followMappings(ctx context.Context) error {
	select {
	case <-s.overrides.clustered:
	case <-ctx.Done():
		return nil
	}
	s.watchDirectories(ctx, events.DirectoriesMappedSubject, func() { close(s.mappingsKnown) }, func(fact events.Fact) {
		if f, ok := fact.(*events.DirectoryMapped); ok && wait.Fired(s.mappingsKnown) {
			s.expected.set(f, f.Node == s.deps.Node.Name && f.Role == events.Master && s.directories.Get(f.Directory) == nil, s.deps.Timeouts.Acquire)
			if f.TakeOver != nil && f.TakeOver.From == s.deps.Node.Name {
				for r := range s.resumables.of(f.Directory) {
					r.makeFinal() // its client must find the new owner as soon as possible
				}
			}
		}
	})
	return nil
}

func (e *expected) set(f *events.DirectoryMapped, comes bool, timeout time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.of == nil {
		e.of = map[events.DirectoryID]arrival{}
	}
	delete(e.of, f.Directory)
	if comes {
		e.of[f.Directory] = arrival{f.Pool, time.Now().Add(timeout)}
	}
}

// expects reports whether this node expects to acquire a directory of a pool.
func (s *Service) expects(pool string) bool {
	e, now := &s.expected, time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.of, func(id events.DirectoryID, a arrival) bool { return now.After(a.until) || s.directories.Get(id) != nil })
	for _, a := range e.of {
		if a.pool == pool {
			return true
		}
	}
	return false
}

// exports delays a client that may have arrived just before its directory. Otherwise the client would get the read-only
// export of the copy that is about to become the owner's, or no export at all.
type exports struct {
	host.Exports[*directory]
	expects func(pool string) bool
	timeout time.Duration // Timeouts.Acquire
}

// Open implements [nbd.Exports].
func (e exports) Open(ctx context.Context, name string) (nbd.Device, error) {
	image, err := events.ParseImage(name)
	for until := time.Now().Add(e.timeout); err == nil && time.Now().Before(until); {
		if !e.expects(image.Pool) || e.holds(image.DirectoryName) || !wait.Sleep(ctx, pollInterval) {
			break
		}
	}
	return e.Exports.Open(ctx, name)
}

func (e exports) holds(name events.DirectoryName) bool {
	for _, d := range e.Held() {
		if d.dir.Name == name {
			return true
		}
	}
	return false
}
