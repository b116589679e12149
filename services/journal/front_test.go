package journal

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog"
)

// shutLog is disks on which no append to a log finds room while shut is set, although that seemed certain.
type shutLog struct {
	guardedSpace
	shut *atomic.Bool
}

func (s shutLog) CheckLog(u diskspace.Use) error {
	if u == diskspace.Recovery && s.shut.Load() {
		return &diskspace.FullError{Where: "the test", Problem: "is shut"}
	}
	return nil
}

// answering is a directory whose front log has answered a write, last, that its journal does not take until shut is
// cleared.
type answering struct {
	at   *sitetest.Site
	free *bus.Bus // is never shut
	s    *Service
	d    *directory
	dev  nbd.Device
	shut *atomic.Bool
	last []byte
}

func answerEarly(t *testing.T) answering {
	t.Helper()
	at := sitetest.Start(t, "east")
	a := answering{at: at, free: at.Bus, shut: new(atomic.Bool), last: pattern(7, 4096)}
	withSpace(t, at, shutLog{func() error { return nil }, a.shut}, nil)
	s, _ := with(t, at, func(deps *Deps) { deps.FrontLog, deps.Rings = frontlog.Answers, at.Server.Rings() })
	t.Cleanup(func() { a.shut.Store(false) })
	a.s, a.d = s, acquire(t, s)
	create(t, a.d, "disk0", 1<<20)
	a.dev = open(t, s, "vms/prod/disk0")
	sitetest.Eventually(t, "writes are answered early", func() bool {
		write(t, a.dev, pattern(1, 4096), 0, false)
		return must(t, at, a.d, api.JournalInfo, api.Nothing{}).FrontLog.Early > 0
	})
	wantNil(t, a.d.opened.Applier.Drain(t.Context()))
	a.shut.Store(true)
	write(t, a.dev, a.last, 0, true)
	if !bytes.Equal(read(t, a.dev, 0, len(a.last)), a.last) {
		t.Fatal("an answered write is not read back")
	}
	if marks := a.d.opened.Applier.Marks(); marks.Safe == marks.Logged {
		t.Fatal("what only the front log has is called safe")
	}
	return a
}

// TestWritersShareTheTurn has sessions publish by themselves and through the writer, while room is refused now and
// then, also at the last moment. Each reads what it was answered, and the journal is one history.
func TestWritersShareTheTurn(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	const sessions, writes = 4, 200
	at := sitetest.Start(t, "east")
	withSpace(t, at, &fickleSpace{guardedSpace: func() error { return nil }}, nil)
	fronted := func(deps *Deps) { deps.FrontLog, deps.Rings = frontlog.Answers, at.Server.Rings() }
	s, stop := with(t, at, fronted)
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	var writing sync.WaitGroup
	for i := range uint64(sessions) {
		dev := open(t, s, "vms/prod/disk0")
		writing.Go(func() {
			for n := uint64(0); n < writes || d.opened.front.describe().Early < writes; n++ {
				data, got := pattern(n, 4096), make([]byte, 4096)
				if err := errors.Join(<-later(t, dev, data, i*4096, n%7 == 0), dev.ReadAt(t.Context(), got, i*4096)); err != nil || !bytes.Equal(got, data) {
					t.Errorf("write %d of session %d is not read back: %v", n, i, err)
					return
				}
			}
		})
	}
	writing.Wait()
	want := read(t, open(t, s, "vms/prod/disk0"), 0, sessions*4096)
	stop()
	s, _ = with(t, at, func(deps *Deps) { deps.Node.Data = sitetest.Folder(t) }) // it has nothing but the journal
	acquire(t, s)
	if !bytes.Equal(read(t, open(t, s, "vms/prod/disk0"), 0, len(want)), want) {
		t.Error("the journal holds something else than was read")
	}
}

// fickleSpace refuses data now and then.
type fickleSpace struct {
	guardedSpace
	asked atomic.Int64
}

func (f *fickleSpace) Check(u diskspace.Use) error {
	if u == diskspace.Data && f.asked.Add(1)%41 == 0 {
		return &diskspace.FullError{Where: "the test", Problem: "is fickle"}
	}
	return nil
}

func TestOperationFollowsAnsweredWrites(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	a := answerEarly(t)
	made := make(chan error, 1)
	go func() {
		_, err := call(t, a.at, a.d, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: "s"})
		made <- err
	}()
	sitetest.Eventually(t, "the snapshot waits for room", func() bool {
		a.d.mu.Lock()
		defer a.d.mu.Unlock()
		return a.d.full != nil
	})
	a.shut.Store(false)
	wantNil(t, <-made)
	if !bytes.Equal(read(t, open(t, a.s, "vms/prod/disk0@s"), 0, len(a.last)), a.last) {
		t.Error("the snapshot lacks a write that was answered before it")
	}
}

// TestTakeOverClosesTheFrontLog has a node in another process open a directory whose owner knows nothing of that.
func TestTakeOverClosesTheFrontLog(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	t.Run("sync", func(t *testing.T) {
		t.Parallel()
		takeOver(t, func(nc *nats.Conn) bus.Syncer { return bus.NewRemoteSyncer(nc) })
	})
	t.Run("relaxed", func(t *testing.T) {
		t.Parallel()
		takeOver(t, func(nc *nats.Conn) bus.Syncer { return bus.RelaxedSyncer{Conn: nc} })
	})
}

func takeOver(t *testing.T, syncer func(*nats.Conn) bus.Syncer) {
	a := answerEarly(t)
	stop, err := rpc.Serve(context.WithoutCancel(t.Context()), a.free.Conn(), a.at.Log, a.at.Server.Handlers("")...)
	wantNil(t, err)
	t.Cleanup(stop) // after the node that needs it
	other := *a.at
	other.Node.Name, other.Node.Data = "other", sitetest.Folder(t)
	guarded(t, &other, nil, syncer(a.free.Conn()))
	s, _ := start(t, &other)
	go func() {
		sitetest.Eventually(t, "the front log is told to close", func() bool {
			_, inUse := a.d.opened.front.Counts()
			return !inUse
		})
		a.shut.Store(false)
	}()
	acquire(t, s)
	if !bytes.Equal(read(t, open(t, s, "vms/prod/disk0"), 0, len(a.last)), a.last) {
		t.Error("the new owner lacks a write that the old one has answered")
	}
	if err := <-later(t, a.dev, pattern(8, 4096), 0, false); err == nil {
		t.Error("the old owner still answers")
	}
}

// TestAnsweredWritePassesTheLimit lowers a journal's limit, as an operator may, to what it holds.
func TestAnsweredWritePassesTheLimit(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	a := answerEarly(t)
	m, err := jetstream.New(a.free.Conn())
	wantNil(t, err)
	stream, err := m.Stream(t.Context(), a.d.opened.Journal.Name())
	wantNil(t, err)
	cfg := stream.CachedInfo().Config
	cfg.MaxBytes = int64(stream.CachedInfo().State.Bytes)
	_, err = m.UpdateStream(t.Context(), cfg)
	wantNil(t, err)
	a.shut.Store(false)
	wantNil(t, a.d.opened.Applier.Drain(t.Context()), a.d.opened.front.close())
	if number, err := a.d.opened.Store.FrontLog(); number != 0 || err != nil {
		t.Errorf("the copy names ring %d after it was closed: %v", number, err)
	}
}

// TestSteadyWritesShareMessages also has space refused now and then, so that a piece becomes a message of its own.
func TestSteadyWritesShareMessages(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	at := sitetest.Start(t, "east")
	withSpace(t, at, &fickleSpace{guardedSpace: func() error { return nil }}, nil)
	s, stop := with(t, at, func(deps *Deps) { deps.FrontLog, deps.Rings = frontlog.Answers, at.Server.Rings() })
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	dev := open(t, s, "vms/prod/disk0")
	want := make([]byte, 16*512)
	for n, joined := uint64(0), uint64(0); joined < 20; n++ {
		offset := n % 16 * 512
		copy(want[offset:], pattern(n, 512))
		write(t, dev, want[offset:][:512], offset, false)
		if !bytes.Equal(read(t, dev, 0, len(want)), want) {
			t.Fatalf("write %d is not read back", n)
		}
		counts, _ := d.opened.front.Counts()
		joined = counts.Joined
	}
	must(t, at, d, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: "s"})
	stop()

	s, _ = with(t, at, func(deps *Deps) { deps.Node.Data = sitetest.Folder(t) }) // it has nothing but the journal
	acquire(t, s)
	if !bytes.Equal(read(t, open(t, s, "vms/prod/disk0@s"), 0, len(want)), want) {
		t.Error("the snapshot in the journal lacks an answered write")
	}
}
