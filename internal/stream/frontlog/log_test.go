package frontlog

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog/ring"
)

const stream = "JOURNAL_vms_prod_0011"

// rig is a front log before a journal in memory, on a real ring. Its tests run in a bubble: time passes only when all
// goroutines wait.
type rig struct {
	*Log
	t     *testing.T
	dir   string
	rings *ring.Folder
	disk  *vfstest.Faulty
	next  uint64 // the sequence of the last message that was answered

	named       atomic.Uint64
	copyClosed  atomic.Bool
	journalWait atomic.Int64 // flushes that were handed to the journal's sync

	mu                       sync.Mutex
	logged, synced           uint64
	refuses, noRoom, noSpace error
	failing                  vfstest.OpKind
	widened                  int
	held                     chan struct{} // appends wait until it is closed
}

func inRig(t *testing.T, mode Mode, test func(*rig)) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		r, log := &rig{t: t, dir: dir}, slog.New(slog.DiscardHandler)
		r.disk = vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) (err error) {
			r.with(func() {
				if op.Kind == r.failing {
					err, r.failing = syscall.EIO, ""
				}
			})
			return err
		})
		r.rings = ring.In(r.disk, dir, log)
		site := NewSite(mode, r.rings, r)
		defer site.Stop()
		r.Log = New(Config{
			Site: site, Journal: journal{r}, Logger: log,
			RecordRing: func(number uint64) error {
				if number == 0 && r.copyClosed.Load() {
					return os.ErrClosed
				}
				r.named.Store(number)
				return nil
			},
			WhenSafe: func(done func(error)) {
				r.journalWait.Add(1)
				done(r.Sync(t.Context(), r.next))
			},
		})
		r.Begin()
		test(r)
	})
}

func (r *rig) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *rig) Wrote(int) {}

func (r *rig) Fits(uint64) (err error) {
	r.with(func() { err = r.noSpace })
	return err
}

type journal struct{ *rig }

func (journal) Name() string                { return stream }
func (journal) Opened() (time.Time, uint64) { return time.Unix(1, 0), 0 }

func (j journal) CheckSpace(diskspace.Use, int) (err error) {
	j.with(func() { err = j.noRoom })
	return err
}

func (j journal) Widen(context.Context) error {
	j.with(func() { j.widened++ })
	return nil
}

func (j journal) Sync(ctx context.Context) error {
	j.with(func() { j.synced = j.logged })
	return ctx.Err()
}

func (j journal) Append(ctx context.Context, _ string, _ []byte, last uint64) (_ uint64, err error) {
	var held chan struct{}
	if j.with(func() { held = j.held }); held != nil {
		select {
		case <-held:
		case <-ctx.Done():
			return 0, bus.ErrUndecided
		}
	}
	j.with(func() {
		if last != j.logged {
			j.t.Errorf("message %d comes behind %d", last+1, j.logged)
		}
		if err = j.refuses; err == nil {
			j.logged++
		}
	})
	return last + 1, err
}

// hold has appends wait until release.
func (r *rig) hold() (release func()) {
	synctest.Wait()
	held := make(chan struct{})
	r.with(func() { r.held = held })
	return func() { close(held) }
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// try stores a message, and gives up after a while.
func (r *rig) try(bytes int) error {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Second)
	defer cancel()
	sequence, err := r.Append(ctx, "entries", make([]byte, bytes), r.next, 1)
	if err == nil {
		r.next = sequence
	}
	return err
}

func (r *rig) write() {
	r.t.Helper()
	r.must(r.try(4096))
}

// flushByRing flushes, and reports whether the journal's sync was not needed.
func (r *rig) flushByRing() bool {
	r.t.Helper()
	before, done := r.journalWait.Load(), make(chan error, 1)
	r.WhenFlushed(r.next, func(err error) { done <- err })
	r.must(<-done)
	return r.journalWait.Load() == before
}

// warm writes and flushes until there would be a ring that has all that is not safe, and reports whether there is.
func (r *rig) warm() bool {
	for range demandMin + 2 {
		r.write()
		r.flushByRing()
		synctest.Wait()
	}
	_, inUse := r.Counts()
	return inUse
}

func (r *rig) hasFile() bool {
	_, err := os.Stat(filepath.Join(r.dir, "front", stream))
	return err == nil
}

func (r *rig) demand(ok bool, otherwise string) {
	r.t.Helper()
	if !ok {
		r.t.Fatal(otherwise)
	}
}

func (r *rig) demandClosed() {
	r.t.Helper()
	synctest.Wait()
	r.with(func() {
		r.demand(!r.hasFile() && r.named.Load() == 0 && r.logged == r.next, "the ring is there, or named, or the journal lacks messages")
	})
}

func TestFlushWaitsForWhatWentPast(t *testing.T) {
	inRig(t, Flushes, func(r *rig) {
		r.demand(r.warm() && r.named.Load() != 0, "no ring, or it is not named")
		r.write()
		syncs := r.disk.Count(vfstest.OpSync)
		first := r.flushByRing()
		r.demand(first && r.flushByRing() && r.disk.Count(vfstest.OpSync) == syncs+1, "two flushes of one write are not one sync of the ring")
		r.write()
		r.must(r.try(frameMax + 1))
		r.write()
		r.demand(!r.flushByRing(), "a flush forgets the large message")
		r.write()
		r.demand(r.flushByRing(), "the ring is not used again")
		r.next++ // an operation
		r.with(func() { r.logged++ })
		r.demand(!r.flushByRing(), "a flush forgets what the journal got by itself")
		r.must(r.Close(r.t.Context()))
		r.demandClosed()
	})
}

func TestNoRingUnlessItPays(t *testing.T) {
	inRig(t, Flushes, func(r *rig) {
		for range 4 * demandMin {
			r.write()
		}
		r.demandClosed()
		for range 4 * demandMin {
			r.write()
			r.flushByRing()
			time.Sleep(time.Hour)
		}
		r.demand(r.disk.Count(vfstest.OpCreate) == 0, "a ring for one write an hour")
		r.with(func() { r.noSpace = bus.ErrFull })
		r.demand(!r.warm(), "a ring on a disk that is nearly full")
		r.with(func() { r.noSpace = nil })
		r.demand(r.warm(), "no ring although there is room again")
		time.Sleep(2 * idleTimeout)
		r.demandClosed()
		for range busyMin {
			r.write()
			r.flushByRing()
		}
		r.demand(r.warm(), "no ring after a rest")
	})
}

func TestLightClientsNeitherGetNorKeepARing(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		flushEvery := func(pause, during time.Duration) (hasRing bool) {
			for range during / pause {
				r.write()
				r.flushByRing()
				time.Sleep(pause)
			}
			return r.hasFile()
		}
		r.demand(!flushEvery(time.Second/2, time.Minute), "a ring for two writes a second")
		r.demand(r.warm(), "no ring for the first burst")
		r.demand(!flushEvery(time.Second/2, idleTimeout+time.Second), "two writes a second keep a ring")
		r.demand(!r.warm(), "each burst writes a new ring")
		r.demand(flushEvery(time.Second/30, 20*time.Second), "a busy client gets no second ring")
	})
}

func TestJournalServesWhenTheRingFails(t *testing.T) {
	for _, kind := range []vfstest.OpKind{vfstest.OpSync, vfstest.OpWrite} {
		t.Run(string(kind), func(t *testing.T) {
			inRig(t, Answers, func(r *rig) {
				r.warm()
				r.with(func() { r.failing = kind })
				r.write()
				r.demand(!r.flushByRing(), "a flush is answered by a ring that has failed")
				r.demandClosed()
				r.demand(!r.warm(), "another ring follows")
			})
		})
	}
}

func TestAnswersRunAheadByALine(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.warm()
		release := r.hold()
		for range queueMax {
			r.write()
		}
		r.demand(r.flushByRing(), "a flush waits for the journal")
		r.demand(r.try(4096) != nil && r.try(frameMax+1) != nil, "a message passes a full line")
		ctx, cancel := context.WithTimeout(r.t.Context(), time.Hour)
		defer cancel()
		r.demand(r.Sync(r.t.Context(), r.next) != nil, "safe before it is logged")
		r.demand(r.rings.Close(ctx, stream) != nil, "closed before the journal has everything")
		release()
		r.must(r.rings.Close(r.t.Context(), stream))
		r.with(func() { r.demand(r.synced == r.next, "closed without a sync") })
		r.demandClosed()
		r.hold()
		r.demand(r.try(4096) != nil, "a closed front log answers")
	})
}

func TestQueueIsBoundedInMessagesAndBytes(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.warm()
		for bytes, want := range map[int]int{512: queueMax, frameMax: 4} {
			release := r.hold()
			for range want {
				r.must(r.try(bytes))
			}
			r.demand(!r.AnswersAtOnce(bytes) && r.try(bytes) != nil, "a message passes a full queue")
			release()
			r.must(r.Sync(r.t.Context(), r.next))
		}
	})
}

func TestAnswerNeverWaits(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.demand(!r.AnswersAtOnce(4096), "it would answer without a ring")
		r.warm()
		r.hold()
		r.demand(!r.AnswersAtOnce(frameMax+1), "it would answer a large message")
		for ; r.AnswersAtOnce(4096); r.next++ {
			r.demand(r.Answer("entries", make([]byte, 4096), r.next, 1), "it does not answer")
			r.ExpectFlush()
		}
		r.with(func() { r.demand(r.next == r.logged+queueMax, "the line has another length") })
	})
}

func (r *rig) answersEarly() bool {
	before, _ := r.Counts()
	r.write()
	synctest.Wait()
	after, _ := r.Counts()
	return after.Early > before.Early
}

// TestNoEarlyAnswerToAQueue: a client with several writes in flight gets no ring unless it flushes, and gets early
// answers again once it waits for each write.
func TestNoEarlyAnswerToAQueue(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		for range 4 * demandMin {
			r.ExpectMore()
			r.write()
		}
		r.demandClosed()
		r.demand(r.warm(), "no ring for a client that flushes")
		r.ExpectMore()
		r.demand(!r.AnswersAtOnce(4096), "it would answer a client that has sent more")
		for range queuedReach {
			r.demand(!r.answersEarly(), "it answers a client that has sent more")
			r.demand(r.flushByRing(), "its flush waits for the journal")
		}
		r.demand(r.answersEarly(), "it does not answer a client that waits again")
	})
}

func TestNoEarlyAnswerWithoutRoom(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.warm()
		r.with(func() { r.noRoom, r.refuses = bus.ErrFull, bus.ErrFull })
		r.demand(errors.Is(r.try(4096), bus.ErrFull), "answered although the journal may not take it")
	})
}

func TestAnsweredIsNotGivenUp(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.warm()
		r.with(func() { r.refuses = errors.Join(bus.ErrFull, bus.ErrBound) })
		r.write()
		r.demand(errors.Is(r.Sync(r.t.Context(), r.next), bus.ErrFull), "it is called safe")
		time.Sleep(time.Hour)
		r.demand(errors.Is(r.Drain(r.t.Context()), bus.ErrFull), "the writer is not told that the journal is full")
		r.with(func() {
			r.demand(r.widened > 0, "the journal's limit stays")
			r.refuses = nil
		})
		r.must(r.Close(r.t.Context()))
		r.demandClosed()
	})
}

func TestLineIsLeftToTheNextStart(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.warm()
		r.hold()
		r.write()
		r.cfg.Site.Stop()
		left, err := r.rings.Unsettled(func(string) bool { return true })
		r.must(err)
		r.demand(len(left) == 1 && r.named.Load() != 0, "the ring is gone, or not named")
		r.demand(r.rings.Close(r.t.Context(), stream) != nil, "somebody may claim the journal")
	})
}

func TestReceiptIsTriedAgain(t *testing.T) {
	inRig(t, Flushes, func(r *rig) {
		r.warm()
		r.copyClosed.Store(true)
		r.with(func() { r.failing = vfstest.OpWrite })
		r.demand(r.Close(r.t.Context()) != nil, "closed without a receipt")
		time.Sleep(time.Minute)
		r.must(errors.Join(r.rings.Close(r.t.Context(), stream), r.rings.Settled(stream, r.named.Load())))
	})
}

func TestUnverifiedRefusalIsNotFinal(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.warm()
		r.with(func() { r.refuses = errors.Join(bus.ErrOvertaken, bus.ErrUnverified) })
		r.write()
		r.demand(r.Sync(r.t.Context(), r.next) != nil, "it is called safe")
		r.demand(r.try(4096) != nil, "more is answered")
		r.with(func() { r.refuses = nil })
		r.must(r.Sync(r.t.Context(), r.next))
	})
}

func TestOvertakenLineIsKept(t *testing.T) {
	inRig(t, Answers, func(r *rig) {
		r.warm()
		r.with(func() { r.refuses = bus.ErrOvertaken })
		r.write()
		r.demand(r.Drain(r.t.Context()) != nil, "it is called logged")
		synctest.Wait()
		r.demand(len(r.rings.Refused()) == 1, "the answered write is not kept")
		r.demand(errors.Is(r.try(4096), bus.ErrOvertaken), "the writer goes on")
		r.demand(errors.Is(r.Sync(r.t.Context(), r.next), bus.ErrOvertaken), "it is called safe")
		r.must(r.rings.Close(r.t.Context(), stream))
	})
}

func TestWays(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		mode           Mode
		demand         demand
		bytes, entries int
		want           route
	}{
		{Flushes, demand{}, 4096, 1, bypass},
		{Flushes, demand{flushed: 1}, 4096, 1, journalFirst},
		{Flushes, demand{flushed: 1}, frameMax + 1, 1, bypass},
		{Answers, demand{}, 4096, shallowMax, frameFirst},
		{Answers, demand{}, frameMax + 1, 1, bypass},
		{Answers, demand{}, 4096, shallowMax + 1, bypass},
		{Answers, demand{deep: 1, flushed: 1}, 4096, 1, journalFirst},
	} {
		if d := c.demand; d.advance(c.mode, c.bytes, c.entries) != c.want {
			t.Errorf("%+v goes another way", c)
		}
	}
}
