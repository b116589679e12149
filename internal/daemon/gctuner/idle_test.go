package gctuner

import (
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
)

func TestWhenAnIdleHeapIsCollected(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		since sinceRelease
		due   bool
	}{
		"a small heap waits":            {sinceRelease{passed: time.Minute, scan: mib, left: 20 * mib, inUse: 24 * mib}, false},
		"but not for long":              {sinceRelease{passed: postponeMin, scan: mib, left: 20 * mib, inUse: 20 * mib}, true},
		"a burst is returned at once":   {sinceRelease{passed: idleTimeout, scan: mib, left: 20 * mib, inUse: 300 * mib}, true},
		"a large heap waits":            {sinceRelease{passed: 59 * time.Minute, scan: 200 * mib, left: 300 * mib, inUse: 330 * mib}, false},
		"for an hour":                   {sinceRelease{passed: time.Hour, scan: 200 * mib, left: 300 * mib, inUse: 300 * mib}, true},
		"or until it has grown":         {sinceRelease{passed: 8 * time.Minute, scan: 200 * mib, left: 300 * mib, inUse: 340 * mib}, true},
		"which cannot make it busy":     {sinceRelease{passed: 7 * time.Minute, scan: 200 * mib, left: 300 * mib, inUse: 500 * mib}, false},
		"a removed image need not wait": {sinceRelease{passed: idleTimeout, scan: 200 * mib, left: 300 * mib, inUse: 300 * mib, freed: true}, true},
	} {
		if got := c.since.due(); got != c.due {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}

// Dropping data allocates nothing, so only the signal can tell an idle process that a collection would pay.
func TestDroppedDataIsReturned(t *testing.T) {
	const size = 256 << 20
	now, i := time.Now(), &idler{freed: new(wait.Signal), release: release}
	data := make([]byte, size) // never touched
	if !i.releaseIfDue(now) || i.releaseIfDue(now) {
		t.Fatal("an idle process releases once")
	}
	before := memory.InUse()
	runtime.KeepAlive(data)
	i.freed.Notify()
	if !i.releaseIfDue(now) || memory.InUse() > before-size/2 {
		t.Errorf("%d bytes are in use after %d of %d were dropped", memory.InUse(), size, before)
	}
}

func TestIdlingNeverRaisesTheLimit(t *testing.T) {
	limit := int64(memory.InUse())
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(limit))
	withoutPeriodicGC(func() {
		if now := debug.SetMemoryLimit(-1); now > limit {
			t.Errorf("the limit of %d became %d", limit, now)
		}
	})
}
