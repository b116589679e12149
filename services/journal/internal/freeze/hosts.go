package freeze

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"tidemark/internal/base/wait"
)

// Host is a gateway, or the owner's node.
type Host struct {
	Name string
	// Freeze is a [freezer.Func] for the images that the host has open. frozen does not block.
	Freeze func(ctx context.Context, frozen func(), thaw <-chan struct{}) error
}

// Timeouts say how long hosts may take to freeze, and to confirm at the thaw.
type Timeouts struct{ Freeze, Thaw time.Duration }

// group is hosts that are frozen together.
type group struct {
	timeouts Timeouts
	abandon  context.CancelFunc
	running  sync.WaitGroup
	thaw     chan struct{}

	mu      sync.Mutex
	failure error // of the first host that has failed
}

// freezeAll returns when all hosts are frozen. If it fails, it has thawed them.
func freezeAll(ctx context.Context, hosts []Host, timeouts Timeouts) (*group, error) {
	g := &group{timeouts: timeouts, thaw: make(chan struct{})}
	var asking context.Context
	asking, g.abandon = context.WithCancel(ctx)
	frozen := make([]chan struct{}, len(hosts))
	for i, h := range hosts {
		frozen[i] = make(chan struct{})
		onFrozen := sync.OnceFunc(func() { close(frozen[i]) })
		g.running.Go(func() { g.run(asking, h, onFrozen) })
	}

	timeout := time.After(timeouts.Freeze)
	for i, h := range hosts {
		select {
		case <-frozen[i]:
		case <-g.thaw: // a host has failed
			return nil, g.end()
		case <-timeout:
			err := fmt.Errorf("%s has not frozen within %v", h.Name, timeouts.Freeze)
			if detail := g.end(); detail != nil {
				err = fmt.Errorf("%w; %w", err, detail)
			}
			return nil, err
		}
	}
	return g, nil
}

// run freezes one host, and returns when that host has thawed. If the host fails or thaws before it is told to, run
// records the failure and has all other hosts thawed, because their freeze is then useless.
func (g *group) run(ctx context.Context, h Host, frozen func()) {
	err := h.Freeze(ctx, frozen, g.thaw)
	if !wait.Fired(g.thaw) {
		err = cmp.Or(err, errors.New("it has thawed too early"))
	}
	if err != nil {
		g.beginThaw(fmt.Errorf("%s: %w", h.Name, err))
	}
}

// beginThaw tells all hosts to thaw, and does not wait for them. failure is the reason, or nil for a normal end. Only
// the first failure is recorded.
func (g *group) beginThaw(failure error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.failure == nil {
		g.failure = failure
	}
	if !wait.Fired(g.thaw) {
		close(g.thaw)
	}
}

// end thaws all hosts. It returns nil if each confirms that it was frozen until this call.
func (g *group) end() error {
	g.beginThaw(nil)
	defer g.abandon()
	timeout := time.AfterFunc(g.timeouts.Thaw, g.abandon)
	defer timeout.Stop()
	g.running.Wait()
	return g.failure
}
