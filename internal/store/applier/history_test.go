package applier

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

const (
	historyLimit = 24 << 20
	historyDisk  = 100 << 30
)

// historyRig is a directory with a small journal that keeps history. It trims only when it is told to.
type historyRig struct {
	*rig
	from, needed events.Position
	room         uint64
	// others is how much of the disk is taken by all but the log.
	others atomic.Uint64
	marks  map[uint64]events.Mark
}

func newHistoryRig(t *testing.T) *historyRig {
	t.Helper()
	if tier.RaceDetector {
		t.Skip("one goroutine reads hundreds of MiB: the race detector has nothing to see, and takes half a minute")
	}
	r := &historyRig{rig: newRig(t), from: 1, needed: Everything, marks: map[uint64]events.Mark{}}
	r.reopen()
	r.append(r.claim(1), 0)
	r.marks[1] = r.mark
	return r
}

// reopen opens the log as after a restart.
func (r *historyRig) reopen() {
	r.t.Helper()
	name := r.log.Name()
	disks := diskspace.WatchBy(func(string) (free, total uint64, err error) {
		state, err := r.site.Bus.State(r.ctx(), name)
		return historyDisk - r.others.Load() - state.Bytes, historyDisk, err
	}, "disk")
	b, err := bus.Connect(bus.Config{Name: "history", Space: disks, Log: r.site.Log, Options: []nats.Option{r.site.Server.InProcess()}})
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(b.Close)
	if r.log, err = b.OpenLog(r.ctx(), events.Stream{Name: name, MaxBytes: historyLimit}); err != nil {
		r.t.Fatal(err)
	}
	r.applier = &Applier{trimmer: trimmer{
		log:     r.log,
		below:   func() events.Position { return r.needed },
		history: func() (events.Position, uint64) { return r.from, r.room },
	}}
}

// write logs so many MiB, and demands that no write has to wait.
func (r *historyRig) write(mebibytes uint64) {
	r.t.Helper()
	for i := range 2 * mebibytes {
		msg := r.batch(0, written(i, events.PayloadMax), written(i, events.PayloadMax))
		if err := r.log.CheckSpace(diskspace.Data, len(msg)); err != nil {
			r.t.Fatal(err)
		}
		seq := r.append(msg, uint64(len(r.marks)))
		r.marks[seq] = r.mark
		if i%4 == 3 {
			r.trim()
		}
	}
}

func (r *historyRig) trim() {
	r.t.Helper()
	if err := r.applier.trimmer.trim(r.ctx(), r.mark, trimStepUrgent); err != nil {
		r.t.Fatal(err)
	}
}

// demand says between how many MiB are history, and that the rest is what a log holds without any.
func (r *historyRig) demand(what string, least, most uint64) {
	r.t.Helper()
	state := r.state()
	held, limit := r.log.Size()
	if kept := r.log.Kept(); kept < least<<20 || kept > most<<20 || kept+held != state.Bytes {
		r.t.Errorf("%s: %d bytes of %d are history, want %d to %d MiB", what, kept, state.Bytes, least, most)
	}
	if held < bus.TrimSlack || held > bus.TrimSlack+3<<20 || limit != historyLimit {
		r.t.Errorf("%s: %d bytes count, of %d", what, held, limit)
	}
}

func TestHistoryHasRoomOfItsOwn(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newHistoryRig(t)
	r.write(96) // more than its limit and the first grant
	r.demand("written", 79, 81)

	r.reopen()
	r.needed = 0
	r.trim()
	if held, limit := r.log.Size(); held > bus.TrimSlack+1<<20 || limit != historyLimit {
		t.Errorf("before the clients are known %d bytes count, of %d", held, limit)
	}
	r.write(2)
	r.needed = Everything
	r.trim()
	r.demand("opened again", 81, 83)
	if first := r.state().First; first != 1 {
		t.Errorf("the log begins at message %d", first)
	}

	r.from = r.marks[21].Position - 1
	r.trim()
	if first := r.state().First; first != 21 {
		t.Errorf("the log begins at message %d, not with the entry that is kept", first)
	}
	r.room = 60 << 20
	r.trim()
	r.demand("with less room", 58, 60)
	r.write(4)
	r.demand("written with less room", 58, 60)

	r.from = 0
	r.trim()
	r.demand("given up", 0, 0)
	if state, err := r.log.State(r.ctx()); err != nil || state.MaxBytes != historyLimit {
		t.Errorf("without history the stream may hold %d bytes: %v", state.MaxBytes, err)
	}
}

func TestHistoryIsNotCutPastAFollowerThatReturns(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newHistoryRig(t)
	r.write(48)
	r.needed, r.room = r.marks[9].Position, 1<<20
	r.trim()
	r.demand("it has returned", 27, 29)
	r.write(2)
	r.reopen()
	r.trim()
	r.write(2)
	if first := r.state().First; first != 10 {
		t.Errorf("the log begins at message %d, the client needs 10", first)
	}
	r.needed = Everything
	r.trim()
	r.demand("it has caught up", 0, 1)
}

func TestHistoryGivesWayOnAFullDisk(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newHistoryRig(t)
	r.write(56)
	r.others.Store(historyDisk - 3*diskspace.DiskReserve(historyDisk) - 50<<20)
	sitetest.Eventually(t, "noticed", r.applier.trimmer.hasWork)
	r.trim()
	r.trim()
	r.demand("6 MiB were lacking", 15, 18)
	if err := r.log.CheckSpace(diskspace.Data, 0); err != nil || r.log.Crowded() {
		t.Errorf("there is still no room: %v", err)
	}
}

func TestIdleTailNoticesThatLessIsKept(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newRig(t)
	var from atomic.Uint64
	from.Store(1)
	r.open(func(cfg *Config) {
		cfg.TrimBelow = func() events.Position { return Everything }
		cfg.History = func() (events.Position, uint64) { return events.Position(from.Load()), 0 }
	})
	r.run()
	r.begin()
	var second events.Position
	for i := range uint64(72) {
		r.put(r.batch(0, written(i, events.PayloadMax), written(i, events.PayloadMax)))
		if i == 1 {
			second = r.mark.Position
		}
	}
	r.level("applied", applied)
	r.applier.RequestCheckpoint()
	sitetest.Eventually(t, "history is kept", func() bool { return r.log.Kept() > 0 })
	from.Store(uint64(second))
	sitetest.Eventually(t, "it is cut", func() bool { return r.state().First == 4 })
}

func TestLocate(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	marks := map[uint64]events.Mark{}
	const last, first, claim = 60, 5, 30
	for seq := uint64(1); seq <= last; seq++ {
		if seq == 1 || seq == claim {
			r.append(r.claim(1), seq-1)
		} else {
			r.append(r.batch(0, written(0, 1), written(0, 1)), seq-1)
		}
		marks[seq] = r.mark
	}
	if err := r.log.Trim(r.ctx(), first); err != nil {
		t.Fatal(err)
	}
	for seq := uint64(first); seq <= last; seq++ {
		positions := []events.Position{marks[seq].Position, marks[seq].Position - 1}
		if seq == claim {
			positions = positions[:1]
		}
		for _, p := range positions {
			if got, err := Locate(r.ctx(), r.log, p); got != seq || err != nil {
				t.Errorf("%v is found in message %d, want %d: %v", p, got, seq, err)
			}
		}
		when := marks[seq].Time
		if got, err := LocateTime(r.ctx(), r.log, 0, Everything, when); got < seq || marks[got].Time != when || err != nil {
			t.Errorf("the time of message %d is found at %d: %v", seq, got, err)
		}
	}
	for p, want := range map[events.Position]error{
		marks[first-1].Position: ErrTrimmed, marks[last].Position + 1: ErrAhead, marks[claim-1].Position + 1: ErrDiverged,
	} {
		if _, err := Locate(r.ctx(), r.log, p); !errors.Is(err, want) {
			t.Errorf("%v: %v, want %v", p, err, want)
		}
	}
	if _, err := LocateTime(r.ctx(), r.log, 0, Everything, marks[first].Time-1); !errors.Is(err, ErrTrimmed) {
		t.Errorf("before the first message: %v", err)
	}
}

// Sites describe each diverged directory every few seconds: with a few fixed positions, and the ever new last write.
func TestTimeOfSearchesOnce(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	last := r.append(r.claim(1), 0)
	check := func(ctx context.Context, m events.Mark) {
		t.Helper()
		if at, err := TimeOf(ctx, r.log, m.Position); at != m.Time || err != nil {
			t.Fatalf("%v has the time %v, want %v: %v", m.Position, at, m.Time, err)
		}
	}
	fixed := r.mark
	check(r.ctx(), fixed)
	noRequests, cancel := context.WithCancel(r.ctx())
	cancel()
	for range 20 {
		if _, err := TimeOf(r.ctx(), r.log, r.mark.Position+1); !errors.Is(err, ErrAhead) {
			t.Fatalf("an entry that is still to come: %v", err)
		}
		last = r.append(r.batch(0, written(0, 1)), last)
		check(r.ctx(), r.mark)
		check(noRequests, fixed)
	}
}
