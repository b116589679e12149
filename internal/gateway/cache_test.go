package gateway

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
)

// cacheRig is a serving link with a lease, whose owner replies only when the test says so.
type cacheRig struct {
	*link
	t     *testing.T
	image *Image

	answering sync.Mutex // the cache's timer answers writes too
	answered  []uint64   // the numbers of the acknowledged writes, in order
}

// crowdedCount is how many writes fill the cache up to its reserve.
const crowdedCount = pendingMax / 4 * 3

// withCrowdedCache runs test with a fake clock, on a cache that has only its reserve left.
func withCrowdedCache(t *testing.T, test func(*cacheRig)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log, err := createLog(vfs.OS(), t.TempDir(), linkState{})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = log.close() }() // ends the test
		l := &link{
			clientEnv: &clientEnv{timeout: time.Hour, writeback: true, logger: slog.New(slog.DiscardHandler)},
			log:       log, stage: serving, conn: muteConn(), users: 1, next: 1,
		}
		r := &cacheRig{link: l, t: t, image: &Image{link: l, hold: &hold{mode: events.Caching}}}
		l.cache = cache{leases: []events.ImageID{r.image.hold.Image}, timer: time.AfterFunc(time.Hour, func() { r.locked(l.pump) })}
		defer l.cache.timer.Stop()
		r.writeMore(crowdedCount)
		r.expect(crowdedCount)
		test(r)
	})
}

// muteConn returns a connection that drops what is sent.
func muteConn() *transport.Conn {
	conn := new(transport.Conn)
	conn.Finish()
	return conn
}

func (r *cacheRig) locked(f func()) {
	r.mu.Lock()
	defer r.unlock()
	f()
}

func (r *cacheRig) writeMore(n int) {
	for range n {
		number := r.next
		r.image.Write(r.t.Context(), []byte("a"), 0, false, func(err error) {
			r.answering.Lock()
			defer r.answering.Unlock()
			if err == nil {
				r.answered = append(r.answered, number)
			}
		})
	}
}

// reply has the owner acknowledge the n oldest requests.
func (r *cacheRig) reply(n int) {
	for range n {
		r.locked(func() {
			r.finish(r.requests[0], clienttable.Outcome{Number: r.requests[0].number(), Version: 1}, 1)
			r.commit()
			r.pump()
		})
	}
}

// expect checks that exactly the first n writes are acknowledged, in order, and that the front log has them.
func (r *cacheRig) expect(n int) {
	r.t.Helper()
	synctest.Wait()
	r.answering.Lock()
	defer r.answering.Unlock()
	stored, _, err := readLog(r.log.fs, r.log.dir)
	if err != nil || len(r.answered) != n || len(stored.records) != n || !slices.IsSorted(r.answered) || r.answered[n-1] != uint64(n) {
		r.t.Fatalf("%d writes are acknowledged and %d logged, want the first %d: %v", len(r.answered), len(stored.records), n, err)
	}
}

func TestWriteWaitsForRoomAndNotForTheBacklog(t *testing.T) {
	withCrowdedCache(t, func(r *cacheRig) {
		r.writeMore(3)
		r.expect(crowdedCount)
		r.reply(2)
		r.expect(crowdedCount + 2)
		r.writeMore(1)
		r.reply(1)
		r.expect(crowdedCount + 3)
	})
}

func TestSilentOwnerSlowsWritesUntilTheCacheIsFull(t *testing.T) {
	withCrowdedCache(t, func(r *cacheRig) {
		r.writeMore(2)
		time.Sleep(crowdedDelay - 1)
		r.expect(crowdedCount)
		time.Sleep(time.Nanosecond)
		r.expect(crowdedCount + 2)
		r.writeMore(pendingMax - crowdedCount)
		time.Sleep(time.Minute)
		r.expect(pendingMax)
		r.reply(1)
		r.expect(pendingMax + 1)
	})
}

// The next owner may have the writes that were sent to this one, so they are never cached afterwards.
func TestLostConnectionFreesTheReserveAndEndsTheWaitForRoom(t *testing.T) {
	withCrowdedCache(t, func(r *cacheRig) {
		r.writeMore(1)
		r.disconnected(errors.New("the owner is gone"))
		r.expect(crowdedCount + 1)
		r.writeMore(pendingMax - crowdedCount)
		r.expect(pendingMax)
		r.stage, r.conn = serving, muteConn()
		r.locked(r.pump)
		r.reply(pendingMax)
		r.expect(pendingMax)
		r.reply(1)
		r.expect(pendingMax + 1)
	})
}

// The owner has got such a write as an uncached one, so only its outcome may acknowledge it.
func TestWaitingWriteIsNotCachedOnceItIsSent(t *testing.T) {
	withCrowdedCache(t, func(r *cacheRig) {
		r.writeMore(1)
		r.locked(func() { r.cache.waiting[0].inFlight = true })
		time.Sleep(crowdedDelay)
		r.expect(crowdedCount)
	})
}

func TestWaitingWriteIsNotCachedAfter(t *testing.T) {
	t.Parallel()
	for name, event := range map[string]func(r *cacheRig){
		"a recall":            func(r *cacheRig) { _ = r.handleFrame(clientproto.Leases{Recall: 1}.Append(nil)) },
		"a barrier":           func(r *cacheRig) { r.enqueue(r.image.hold.modeRequest(&request{}, events.Writing)) },
		"a failure of a hold": func(r *cacheRig) { r.image.hold.err = errors.New("evicted") },
		"its session's end":   func(r *cacheRig) { r.cancel(errAbandoned, func(*waiter) bool { return true }) },
	} {
		t.Run(name, func(t *testing.T) {
			withCrowdedCache(t, func(r *cacheRig) {
				r.writeMore(1)
				r.locked(func() { event(r) })
				r.reply(2)
				time.Sleep(time.Minute)
				r.expect(crowdedCount)
			})
		})
	}
}
