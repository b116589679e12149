package journal

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

var errBroken = errors.New("broken on purpose")

// breakable is a filesystem that fails the next so many operations of a kind.
type breakable struct {
	kind atomic.Value // vfstest.OpKind
	left atomic.Int64
	hits atomic.Int64
}

func (b *breakable) rule(op vfstest.Op) error {
	if !belongsToOpening(op) {
		return nil
	}
	if kind, _ := b.kind.Load().(vfstest.OpKind); op.Kind != kind || b.left.Add(-1) < 0 {
		return nil
	}
	b.hits.Add(1)
	return errBroken
}

// belongsToOpening reports whether a failure of op makes a directory fail. The node and the scrubber store their records
// in the background, and would swallow a failure that was meant for the directory.
func belongsToOpening(op vfstest.Op) bool {
	if op.Kind == vfstest.OpWrite {
		return filepath.Base(filepath.Dir(op.Name)) == "layers"
	}
	name := filepath.Base(op.Name)
	return !strings.HasPrefix(name, "scrub") && !strings.HasPrefix(name, presenceFile)
}

func (b *breakable) fail(kind vfstest.OpKind, times int64) {
	b.left.Store(0)
	b.kind.Store(kind)
	b.left.Store(times)
}

func startOn(t *testing.T, at *sitetest.Site, b *breakable) (*Service, func()) {
	t.Helper()
	return with(t, at, func(d *Deps) { d.FS = vfstest.NewFaulty(vfs.OS(), b.rule) })
}

func asMaster() *events.AcquireRequested {
	return &events.AcquireRequested{
		Operation: "1", Directory: "00112233aabbccdd", Role: events.Master, Epoch: 1,
		Pool: "vms", Path: "/prod",
	}
}

// What fails while a directory is opened is returned as it is; it can be closed, and opened when
// the cause is gone.
func TestOpenFails(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	b := &breakable{}
	s, _ := startOn(t, at, b)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	release(t, s, d, false)
	for _, kind := range []vfstest.OpKind{vfstest.OpLock, vfstest.OpOpen} {
		b.fail(kind, 1)
		if _, err := s.Acquire(t.Context(), asMaster()); !errors.Is(err, errBroken) {
			t.Errorf("%s fails: %v", kind, err)
		}
		if len(s.directories.All()) != 0 {
			t.Errorf("%s fails: the directory is held all the same", kind)
		}
	}
	d = acquire(t, s)
	if got := infoOf(t, at, d, "disk0"); got.Size != 8<<20 {
		t.Errorf("%+v", got)
	}
}

// An error of the disk, while writes are applied and again while they are replayed, loses nothing:
// what could not be applied is not committed, the directory is opened again until it can be, and
// holds what was acknowledged.
func TestDiskErrorWhileReplaying(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	b := &breakable{}
	s, _ := startOn(t, at, b)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	data := pattern(1, 300_000)
	write(t, dev, data, 4096, true)
	first := d.opened
	wantNil(t, first.Applier.Drain(t.Context())) // else applying this fails, and the next write is not logged
	marks := first.Applier.Marks()
	b.fail(vfstest.OpWrite, 3) // one in this opening, the others during the replay
	more := pattern(2, 4096)
	if err := <-later(t, dev, more, 1<<20, false); err != nil {
		t.Fatalf("a write that was logged: %v", err)
	}
	<-dev.Ended()
	if c, _ := first.Store.Committed(); c.Position >= first.Applier.Marks().Logged.Position || c.Position > marks.Logged.Position {
		t.Errorf("committed at %v what could not be applied", c.Position)
	}
	sitetest.Eventually(t, "the directory is ready again", func() bool {
		od, err := d.current()
		return err == nil && od != first
	})
	if b.hits.Load() != 3 {
		t.Errorf("%d errors", b.hits.Load())
	}
	dev = open(t, s, "vms/prod/disk0")
	if !bytes.Equal(read(t, dev, 4096, len(data)), data) || !bytes.Equal(read(t, dev, 1<<20, len(more)), more) {
		t.Error("what was acknowledged is not there")
	}
}

// A message of the log that does not decode is never passed over. The directory is opened again
// and again, and says why it cannot be.
func TestCorruptMessage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	log, last, name := d.opened.Journal, d.opened.Applier.LastSequence(), at.Node.Site.Name
	release(t, s, d, false)
	if _, err := log.Append(t.Context(), events.EntriesSubject(name, d.dir.ID), []byte("\x9bnot a message"), last); err != nil {
		t.Fatal(err)
	}
	d = s.start(asMaster())
	sitetest.Eventually(t, "the directory has failed", func() bool {
		status, err := d.status(t.Context())
		return err == nil && status.State == string(Failed) && strings.Contains(status.Error.String(), "corrupt")
	})
	if d.openings != 0 {
		t.Error("it was opened")
	}
}

// badSync is a syncer that fails while it is told to.
type badSync struct {
	bus.Syncer
	bad atomic.Bool
}

func (b *badSync) Sync(ctx context.Context, stream string) error {
	if b.bad.Load() {
		return errBroken
	}
	return b.Syncer.Sync(ctx, stream)
}

// A failed sync of the log fails the requests that wait for it, and ends the sessions once. It is also the error of a
// close that cannot make accepted changes safe. The directory is closed nevertheless.
func TestSyncFails(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	syncer := &badSync{Syncer: at.Server}
	guarded(t, at, nil, syncer)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	syncer.bad.Store(true)
	if err := <-later(t, dev, pattern(1, 4096), 0, true); err == nil {
		t.Error("a forced write was acknowledged without being safe")
	}
	done := make(chan error, 1)
	dev.Flush(t.Context(), func(err error) { done <- err })
	if err := <-done; err == nil {
		t.Error("a flush was acknowledged without being safe")
	}
	<-dev.Ended()
	_, _, err := s.Release(t.Context(), &events.ReleaseRequested{
		Directory: d.dir.ID, Role: events.Master, Pool: "vms", Path: "/prod",
	})
	if state, _ := d.stateAndError(); state != Closed {
		t.Errorf("after the release (%v) it is %s", err, state)
	}
	syncer.bad.Store(false)
	d = acquire(t, s)
	if got := infoOf(t, at, d, "disk0"); got.Size != 8<<20 {
		t.Errorf("%+v", got)
	}
}

// A close that fails returns its error.
func TestStopFails(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	syncer := &badSync{Syncer: at.Server}
	held := &gated{Syncer: syncer}
	guarded(t, at, nil, held)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	d.opened.Applier.RequestCheckpoint()
	dev := open(t, s, "vms/prod/disk0")
	held.gate.Lock()
	write(t, dev, pattern(1, 4096), 0, false)
	syncer.bad.Store(true) // logged, and not safe yet: the close has to make it so
	held.gate.Unlock()
	_, quiesced, err := s.Release(t.Context(), &events.ReleaseRequested{
		Directory: d.dir.ID, Role: events.Master, Pool: "vms", Path: "/prod",
	})
	if err == nil || quiesced {
		t.Errorf("a close that made nothing safe: quiesced %v, %v", quiesced, err)
	}
	if state, _ := d.stateAndError(); state != Closed {
		t.Errorf("it is %s", state)
	}
}

// Releasing a failed directory, during its backoff or while it reopens, returns the error: its accepted changes are as
// unsafe as if the close had failed. A second release succeeds, and so does one after the directory was ready again.
func TestReleaseAfterAFailure(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	syncer := &badSync{Syncer: at.Server}
	guarded(t, at, nil, syncer)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	syncer.bad.Store(true)
	if err := <-later(t, dev, pattern(1, 4096), 0, true); err == nil {
		t.Error("a forced write was acknowledged without being safe")
	}
	sitetest.Eventually(t, "it waits to be opened again", func() bool {
		state, _ := d.stateAndError()
		return state == Restarting
	})
	r := &events.ReleaseRequested{Assignment: asMaster().Assignment, Pool: "vms", Path: "/prod"}
	if _, quiesced, err := s.Release(t.Context(), r); quiesced || !errors.Is(err, errBroken) {
		t.Errorf("what was not made safe: quiesced %v, %v", quiesced, err)
	}
	release(t, s, d, false)
	syncer.bad.Store(false)
	d = acquire(t, s)
	dev = open(t, s, "vms/prod/disk0")
	syncer.bad.Store(true)
	<-later(t, dev, pattern(2, 4096), 0, true)
	<-dev.Ended()
	syncer.bad.Store(false)
	sitetest.Eventually(t, "it is ready again", func() bool {
		od, err := d.current()
		return err == nil && od.Store.Applied().Position == od.Applier.Marks().Logged.Position
	})
	release(t, s, d, false)
}

// A write whose entry cannot be logged gets that error and changes nothing. So do the writes queued after it. The
// directory is reopened.
func TestAppendFails(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	var bad atomic.Bool
	guarded(t, at, func() error {
		if bad.CompareAndSwap(true, false) {
			return errBroken // Room makes a full log of it
		}
		return nil
	}, nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	first := d.opened
	first.writer.SetFullTimeout(0)
	dev := open(t, s, "vms/prod/disk0")
	was := pattern(1, 4096)
	write(t, dev, was, 0, true)
	bad.Store(true)
	if err := <-later(t, dev, pattern(2, 4096), 0, false); !errors.Is(err, bus.ErrFull) && fault.CodeOf(err) != fault.NoSpace {
		t.Errorf("a write that was not logged: %v", err)
	}
	if got := read(t, dev, 0, 4096); !bytes.Equal(got, was) {
		t.Error("it changed the image")
	}
	wantNil(t, at.Bus.RemoveLog(t.Context(), first.Journal.Name())) // now there is no log at all
	if err := <-later(t, dev, pattern(2, 4096), 0, false); err == nil {
		t.Error("a write was acknowledged by a log that is gone")
	}
	<-dev.Ended()
}

// Listeners are told of a promotion, with its tag.
func TestPromotionIsTold(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	release(t, s, d, true)
	r := asMaster()
	r.Promote = events.TagPromoted
	mark, err := s.Acquire(t.Context(), r)
	wantNil(t, err)
	sitetest.Eventually(t, "listeners are told", func() bool {
		return slices.ContainsFunc(notes(t, at), func(n events.LifecycleNoted) bool {
			return n.What == events.Opened && n.Detail == string(events.TagPromoted) && n.Mark.Position == mark.Position
		})
	})
}

// notes returns what listeners were told.
func notes(t testing.TB, at *sitetest.Site) []events.LifecycleNoted {
	t.Helper()
	var all []events.LifecycleNoted
	state, err := at.Bus.State(t.Context(), events.StreamLifecycle)
	wantNil(t, err)
	err = at.Bus.ReadTo(t.Context(), events.StreamLifecycle, state.First, state.Last, func(m bus.Message) error {
		fact, err := events.Unmarshal(m.Data)
		if f, ok := fact.(*events.LifecycleNoted); ok {
			all = append(all, *f)
		}
		return err
	})
	wantNil(t, err)
	return all
}

// A log that lost what it had acknowledged is not opened, and listeners are told so.
func TestLostTailIsTold(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	name := d.opened.Journal.Name()
	release(t, s, d, false)
	wantNil(t, at.Bus.RemoveLog(t.Context(), name))
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	if _, err := s.Acquire(ctx, asMaster()); err == nil {
		t.Fatal("opened over a log that is gone")
	}
	sitetest.Eventually(t, "listeners are told", func() bool {
		return slices.ContainsFunc(notes(t, at), func(n events.LifecycleNoted) bool { return n.What == events.LostTail })
	})
}

// A disk that fails for a moment costs nothing that was acknowledged: the journal has it.
func TestDiskThatWasAway(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	var away atomic.Bool
	var failed atomic.Int32
	s, _ := with(t, at, func(d *Deps) {
		d.FS = vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
			if !away.Load() || op.Kind != vfstest.OpWrite || !strings.HasSuffix(op.Name, ".img") {
				return nil
			}
			failed.Add(1)
			return syscall.EIO
		})
	})
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	away.Store(true)
	write(t, dev, pattern(1, 4096), 0, true)
	sitetest.Eventually(t, "it was tried some times", func() bool { return failed.Load() > 4 })
	away.Store(false)
	got := make([]byte, 4096)
	sitetest.Eventually(t, "the image has it", func() bool {
		od, err := d.current()
		if err != nil {
			return false
		}
		image, _ := od.Store.Lookup("disk0")
		_, err = image.ReadAt(got, 0)
		return err == nil && image.Quarantine() == nil && bytes.Equal(got, pattern(1, 4096))
	})
}

// Whatever comes when the directory is closed, or another writer has it, is refused and changes
// nothing.
func TestNothingIsTakenAfterTheEnd(t *testing.T) {
	t.Parallel()
	for _, fenced := range []bool{false, true} {
		at := sitetest.Start(t, "east")
		s, _ := start(t, at)
		d := acquire(t, s)
		create(t, d, "disk0", 8<<20)
		dev := open(t, s, "vms/prod/disk0")
		write(t, dev, pattern(1, 4096), 0, true)
		od := d.opened
		if fenced {
			overtake(t, at, d)
			<-later(t, dev, pattern(2, 4096), 0, false)
		} else {
			release(t, s, d, false)
		}
		<-dev.Ended()
		before := len(journalOf(t, at, d))
		compare := api.ImageCompareRequest{Image: "disk0", Compare: pattern(1, 512), Data: pattern(2, 512)}
		result := make(chan error, 1)
		dev.Zero(t.Context(), nbd.ZeroRequest{Length: 4096}, func(err error) { result <- err })
		flushed := make(chan error, 1)
		dev.Flush(t.Context(), func(err error) { flushed <- err })
		for what, err := range map[string]error{
			"write":     <-later(t, dev, pattern(2, 4096), 0, false),
			"run":       <-later(t, dev, pattern(2, 1<<20), 0, false),
			"zero":      <-result,
			"flush":     <-flushed,
			"fill":      od.ranges.Fill(t.Context(), api.ImageFillRequest{Image: "disk0", Length: 4, Pattern: []byte("ab")}),
			"compare":   od.ranges.Compare(t.Context(), compare),
			"operation": od.images.SetMetadata(t.Context(), api.MetadataRequest{Image: "disk0", Key: "k"}),
			"reset":     second(od.resetJournal(t.Context(), api.JournalResetRequest{})),
		} {
			if err == nil {
				t.Errorf("fenced %v: a %s was taken", fenced, what)
			}
		}
		if n := len(journalOf(t, at, d)) - before; n != 0 {
			t.Errorf("fenced %v: %d entries more", fenced, n)
		}
	}
}

// countingSync counts syncs, each of which waits while the gate is locked.
type countingSync struct {
	bus.Syncer
	gate  sync.RWMutex
	begun atomic.Int64
}

func (c *countingSync) Sync(ctx context.Context, stream string) error {
	c.begun.Add(1)
	c.gate.RLock()
	defer c.gate.RUnlock()
	return c.Syncer.Sync(ctx, stream)
}

// Flushes that come while one is under way share the next.
func TestFlushesShareASync(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	syncer := &countingSync{Syncer: at.Server}
	guarded(t, at, nil, syncer)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	syncer.gate.Lock()
	before := syncer.begun.Load()
	write(t, dev, pattern(1, 4096), 0, false)
	done := make(chan error, 10)
	for range cap(done) {
		dev.Flush(t.Context(), func(err error) { done <- err })
	}
	sitetest.Eventually(t, "a sync is under way", func() bool { return syncer.begun.Load() > before })
	syncer.gate.Unlock()
	for range cap(done) {
		wantNil(t, <-done)
	}
	if n := syncer.begun.Load() - before; n > 3 {
		t.Errorf("%d syncs for %d flushes", n, cap(done))
	}
}

func second[T any](_ T, err error) error { return err }

// Otherwise the process would go on with a service that has left the site, and that nothing starts again.
func TestServiceEndsWithItsDirectoriesWhenAReaderFails(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	s := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts()), JournalBytesMax: 1 << 30})
	ended := make(chan error, 1)
	go func() { ended <- s.Run(t.Context()) }()
	<-s.Ready()
	acquire(t, s)
	at.Bus.Conn().Close()
	sitetest.Eventually(t, "the service has ended", func() bool { return len(ended) > 0 })
	if err := <-ended; err == nil {
		t.Error("it reports no error")
	}
}
