package replayer

import (
	"fmt"
	"runtime"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// A site may have ten thousand directories, so what each takes while it is idle must not grow unnoticed. The figures
// include the NATS server's part. The test is not parallel, because they are those of the whole process.
func TestIdleDirectoriesAreCheap(t *testing.T) {
	tier.Medium(t)
	const directories = 24
	east, west := newPair(t)
	for _, side := range []struct {
		role          events.Role
		at            *party
		goroutines    int
		heapKiB       int
		subscriptions int
	}{{events.Master, east, 29, 200, 16}, {events.Slave, west, 34, 200, 16}} {
		open := func(i int) {
			id, path := events.DirectoryID(fmt.Sprintf("%s%02d", side.at.id, i)), fmt.Sprintf("/idle%d", i)
			side.at.others.Store(path, id)
			acquire := side.at.follower.Acquire
			if side.role == events.Master {
				acquire = side.at.owner.Acquire
				side.at.owns.Store(true)
			}
			request := events.AcquireRequested{Operation: "1", Directory: id, Role: side.role, Epoch: 1, Pool: "vms", Path: path}
			if _, err := acquire(t.Context(), &request); err != nil {
				t.Fatal(err)
			}
			sitetest.Eventually(t, path+" is open", func() bool {
				s, err := api.DirectoryStatus.Call(t.Context(), api.ToHost(side.at.at.Bus.Conn(), id), api.Nothing{})
				return err == nil && (s.State == "ready" || s.State == "replaying" && side.role == events.Slave && s.Applied.Position != 0)
			})
		}
		measure := func() (goroutines, heapKiB, subscriptions int) {
			var m runtime.MemStats
			for range 4 { // until JetStream's blocks have left its caches and pools
				runtime.GC()
			}
			runtime.ReadMemStats(&m)
			return runtime.NumGoroutine(), int(m.HeapAlloc >> 10), side.at.at.Bus.Conn().NumSubscriptions()
		}
		open(0) // what all directories share
		goroutines0, heap0, subscriptions0 := measure()
		for i := range directories {
			open(1 + i)
		}
		last := ""
		defer func() { t.Log(last) }()
		sitetest.Eventually(t, "each idle directory is within its bounds", func() bool {
			goroutines, heap, subscriptions := measure()
			// Rounding down would hide one more goroutine in each directory if the baseline has a short-lived one.
			goroutines = (goroutines - goroutines0 + directories/2) / directories
			heap = (heap - heap0) / directories
			subscriptions = (subscriptions - subscriptions0) / directories
			last = fmt.Sprintf("%s: %d goroutines, %d KiB of live heap, %d subscriptions", side.role, goroutines, heap, subscriptions)
			return goroutines <= side.goroutines && heap <= side.heapKiB && subscriptions <= side.subscriptions
		})
	}
}
