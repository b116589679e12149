package backup

import (
	"context"
	"runtime"
	"sync"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/rpc"
)

// yieldBandwidth is how many bytes a backup reads per second and core while guests use the node. Hashing, compressing
// and encrypting that takes about a tenth of a core.
const yieldBandwidth = 32 << 20

// meter implements [backup.Meter].
type meter struct {
	busy     func() bool        // reports whether to yield to guests; it may be nil
	progress func(rpc.Progress) // it may be nil
	space    *spaceGuard        // it may be nil
	changed  wait.Signal

	mu          sync.Mutex
	bandwidth   uint64 // bytes per second; 0: no limit
	paused      bool
	admitted    time.Time // the bytes so far are paid for until then
	done, total uint64
}

func (m *meter) Expect(bytes uint64) { m.count(0, bytes) }

func (m *meter) Done(bytes uint64) {
	if m.space != nil {
		m.space.stored(bytes)
	}
	m.count(bytes, 0)
}

func (m *meter) count(done, total uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done, m.total = m.done+done, m.total+total
	if m.progress != nil {
		m.progress(rpc.Progress{Bytes: m.done, BytesTotal: m.total})
	}
}

func (m *meter) Admit(ctx context.Context, bytes uint64) error {
	for ctx.Err() == nil {
		changed := m.changed.Watch()
		delay := m.tryAdmit(time.Now(), bytes, m.busy != nil && m.busy())
		if delay == 0 {
			break
		}
		select {
		case <-time.After(delay):
		case <-changed:
		case <-ctx.Done():
		}
	}
	if m.space == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return m.space.reserve(ctx, bytes)
}

// tryAdmit admits some bytes and returns zero, or returns when to try again.
func (m *meter) tryAdmit(now time.Time, bytes uint64, busy bool) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.paused {
		return time.Hour
	}
	limit := m.bandwidth
	if yielding := yieldBandwidth * uint64(runtime.GOMAXPROCS(0)); busy && (limit == 0 || limit > yielding) {
		limit = yielding
	}
	if limit == 0 || m.admitted.IsZero() {
		m.admitted = now
	}
	if limit == 0 {
		return 0
	}
	cost := time.Duration(float64(bytes) / float64(limit) * float64(time.Second))
	due := m.admitted.Add(cost)
	if due.After(now) {
		return due.Sub(now)
	}
	// A timer that fires late must not lower the rate, and a long idle time must not allow a burst.
	if m.admitted = due; now.Sub(due) > max(cost, 10*time.Millisecond) {
		m.admitted = now
	}
	return 0
}

// change changes the bandwidth or the pause.
func (m *meter) change(f func()) {
	m.mu.Lock()
	f()
	m.mu.Unlock()
	m.changed.Notify()
}
