package applier

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// setting is a delay that tests change.
type setting struct {
	mu      sync.Mutex
	delay   time.Duration
	changed chan struct{}
}

func delayed(d time.Duration) *setting { return &setting{delay: d, changed: make(chan struct{})} }

func (s *setting) get() (time.Duration, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.delay, s.changed
}

func (s *setting) set(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.delay = d
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *setting) configure(cfg *Config) { cfg.Delay = s.get }

// start opens and runs an applier whose store is up to the log, and that holds back from now on.
func (r *rig) start(s *setting) (stop func() error) {
	r.t.Helper()
	r.open(s.configure)
	stop = r.run()
	r.replayAll()
	return stop
}

func (r *rig) replayAll() {
	r.t.Helper()
	if err := r.applier.Replay(r.ctx()); err != nil {
		r.t.Fatal(err)
	}
	if err := r.applier.AwaitReplayed(r.ctx()); err != nil {
		r.t.Fatal(err)
	}
	if d, _ := r.applier.cfg.Delay(); d > 0 {
		sitetest.Eventually(r.t, "messages are held back", func() bool { return r.applier.currentDelay().on })
	}
}

// beginHeld puts a tag and an image, which are due, and waits until they are applied.
func (r *rig) beginHeld() {
	r.t.Helper()
	r.age = 100 * time.Hour
	r.begin()
	r.level("applied", applied)
	r.age = 0
}

// A message is applied when its delay has passed and no sooner, however many arrive. Delayed
// messages take no memory.
func TestHeldBackUntilDue(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newRig(t)
	s := delayed(400 * time.Millisecond)
	r.start(s)
	r.beginHeld()
	for range 3 {
		before := r.applier.Marks().Applied
		r.put(r.batch(0, written(1, 4096)))
		put := time.Now()
		sitetest.Eventually(t, "it is applied", func() bool {
			if r.applier.Marks().Applied == before {
				return false
			}
			if early := 390*time.Millisecond - time.Since(put); early > 0 {
				t.Fatalf("it was applied %s too early", early)
			}
			return true
		})
		if got := r.applier.Marks(); got.Applied.Position != r.mark.Position || got.Logged.Position != r.mark.Position {
			t.Fatalf("%+v", got)
		}
	}
}

// Whether a message is due is asked of the clock that wrote it: this machine's may differ.
func TestHeldBackByTheClockOfTheSource(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := delayed(time.Hour)
	var ahead atomic.Int64
	r.open(func(cfg *Config) {
		s.configure(cfg)
		cfg.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	})
	r.run()
	r.replayAll()
	r.beginHeld()
	before := r.applier.Marks().Applied
	r.age = 2 * time.Hour
	ahead.Store(int64(-90 * time.Minute))
	r.put(r.batch(0, written(1, 4096)))
	r.level("safe", safe)
	if got := r.applier.Marks().Applied; got != before {
		t.Errorf("applied %v half an hour after it was written", got.Position)
	}
	ahead.Store(0)
	s.set(time.Hour + 1) // it looks again
	r.level("applied", applied)
}

func TestHeldBackTakesNoMemory(t *testing.T) {
	tier.Long(t)
	r := newRig(t)
	s := delayed(time.Hour)
	r.start(s)
	r.beginHeld()
	began := r.applier.Marks().Applied
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	const messages = 3 * UnappliedBytesMax / (480 << 10) // would never get its reservation
	for i := range uint64(messages) {
		r.put(r.batch(0, written(i%200, 240<<10), written(i%200+1, 240<<10)))
	}
	r.level("safe", safe)
	runtime.GC()
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapAlloc) - int64(before.HeapAlloc); grown > 32<<20 {
		t.Errorf("the heap grew by %d MiB", grown>>20)
	}
	if got := r.applier.Marks(); got.Applied != began {
		t.Fatalf("applied up to %v, which is not due", got.Applied.Position)
	}
	if n := r.applier.LastSequence(); n != messages+2 {
		t.Errorf("message %d is the last one", n)
	}
	s.set(0) // live
	r.level("applied", applied)
	sitetest.Eventually(t, "nothing is held back any more", func() bool { return !r.applier.currentDelay().on })
	if _, noted := r.store.Markers().RecordedDue(); noted {
		t.Error("the note is left")
	}
	r.put(r.batch(0, written(7, 4096)))
	r.level("applied", applied)
}

// A delay that is raised and lowered while messages are held back counts for them.
func TestDelayChangesLive(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := delayed(0)
	r.start(s)
	r.begin()
	r.age = time.Minute
	s.set(2 * time.Hour)
	sitetest.Eventually(t, "messages are held back", func() bool { return r.applier.currentDelay().on })
	r.put(r.batch(0, written(1, 4096)))
	held := r.mark
	r.age = 0
	r.put(r.batch(0, written(2, 4096)))
	s.set(time.Hour)
	s.set(30 * time.Second)
	sitetest.Eventually(t, "the first is due", func() bool { return r.applier.Marks().Applied.Position == held.Position })
	if err := r.applier.Drain(r.ctx()); err != nil { // as before a promotion
		t.Fatal(err)
	}
	if got := r.applier.Marks().Applied; got.Position != r.mark.Position {
		t.Errorf("drained up to %v of %v", got.Position, r.mark.Position)
	}
	r.put(r.batch(0, written(3, 4096)))
	if !r.applier.currentDelay().on {
		t.Error("a drain ended the delay")
	}
}

// With a long delay a stop is prompt.
func TestStopWhileHeldBack(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := delayed(600 * time.Second)
	stop := r.start(s)
	r.beginHeld()
	began := r.mark
	r.put(r.batch(0, written(1, 4096)))
	started := time.Now()
	if err := stop(); err == nil {
		t.Error("it ended by itself")
	}
	sitetest.Prompt(t, "a stop", started, 3*time.Second)
	if got, _ := r.store.Committed(); got.Position != began.Position {
		t.Errorf("committed %v, applied %v", got.Position, began.Position)
	}
}

// killed makes the rig one whose process was killed: what was applied since the last checkpoint
// is in the files, and not in the metadata.
func (r *rig) killed(stop func() error) {
	r.t.Helper()
	dir := filepath.Join(r.t.TempDir(), "killed")
	copyTree(r.t, dir, r.dir)
	_ = stop()
	if err := r.store.Close(); err != nil {
		r.t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, "lock")); err != nil {
		r.t.Fatal(err)
	}
	r.dir = dir
}

// After a kill what had been applied is applied again, due or not, and nothing else is.
func TestKilledWhileHeldBack(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := delayed(time.Hour)
	stop := r.start(s)
	r.beginHeld()
	if _, err := r.applier.Commit(r.ctx()); err != nil {
		t.Fatal(err)
	}
	r.age = 2 * time.Hour
	r.put(r.batch(0, written(1, 4096)))
	was := r.mark
	r.level("applied", applied)
	r.age = time.Minute
	r.put(r.batch(0, written(2, 4096)))
	r.level("safe", safe)
	r.killed(stop)

	s.set(50 * time.Hour) // by now nothing is due any more
	stop = r.start(s)
	if got := r.applier.Marks(); got.Applied.Position != was.Position || got.Logged.Position != r.mark.Position {
		t.Fatalf("applied %v, it was %v before; logged %v of %v", got.Applied.Position, was.Position, got.Logged.Position, r.mark.Position)
	}
	if err := stop(); err == nil {
		t.Error("it ended by itself")
	}
	if err := r.store.Close(); err != nil {
		t.Fatal(err)
	}

	// Opened without a delay, as by an owner, it applies everything at once.
	r.open(owner)
	stop = r.run()
	if err := r.applier.Replay(r.ctx()); err != nil {
		t.Fatal(err)
	}
	r.drain()
	if got := r.applier.Marks().Applied; got.Position != r.mark.Position {
		t.Errorf("applied %v of %v", got.Position, r.mark.Position)
	}
	if _, noted := r.store.Markers().RecordedDue(); noted {
		t.Error("the note is left")
	}
	r.put(r.batch(0, written(3, 4096)))
	r.level("applied", applied)
	r.killed(stop)

	// Nothing was noted of that, so all of it may be in the files.
	r.start(s)
	if got := r.applier.Marks().Applied; got.Position != r.mark.Position {
		t.Errorf("applied %v of %v, all of which may be in the files", got.Position, r.mark.Position)
	}
}

// A run whose parts are due at different times is applied when the last one is.
func TestRunHeldBack(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := delayed(time.Hour)
	r.start(s)
	r.beginHeld()
	began := r.applier.Marks().Applied
	for _, part := range r.parts(3, 4096) { // written now
		r.put(part)
	}
	r.put(r.batch(0, written(9, 4096)))
	r.level("safe", safe)
	if got := r.applier.Marks().Applied; got != began {
		t.Fatalf("applied %v", got.Position)
	}
	s.set(0)
	r.level("applied", applied)
	for i := range uint64(3) {
		if r.reads(i) != byte(i) {
			t.Errorf("object %d is not written", i)
		}
	}
}

// While a first sync is made up for, nothing is held back: until then the copy is of no use.
func TestCatchingUpIsNotHeldBack(t *testing.T) {
	t.Parallel()
	m := &events.Batch{Tag: 5, First: 7}
	r := newRig(t)
	s := delayed(time.Hour)
	r.start(s)
	h := dueReader{applier: r.applier, delay: time.Hour, reach: events.At(5, 7)}
	m.End.Time = events.InstantOf(time.Now())
	if wait := h.untilDue(m, 99); wait != 0 {
		t.Errorf("what the copy may hold a part of waits %s", wait)
	}
	m.First = 8
	if wait := h.untilDue(m, 99); wait < 59*time.Minute {
		t.Errorf("what is behind it waits %s", wait)
	}
}
