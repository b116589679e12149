package journal

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
)

// disk is one of 960 MiB, whose free MiB a test sets: it has a reserve of 48.
type disk struct{ free atomic.Uint64 }

func (d *disk) space() *diskspace.Disks {
	return diskspace.WatchBy(func(string) (free, total uint64, err error) { return d.free.Load() << 20, 960 << 20, nil }, "/the/disk")
}

// discard makes a range of a device free.
func discard(t testing.TB, dev nbd.Device, offset, length uint64) error {
	t.Helper()
	done := make(chan error, 1)
	dev.Zero(t.Context(), nbd.ZeroRequest{Offset: offset, Length: length}, func(err error) { done <- err })
	return <-done
}

// A full disk refuses writes, and takes what makes room: thousands of discards, removals and
// a reset, also while a write waits. Nothing of that goes on where recovery needs the rest.
func TestFullDiskTakesWhatMakesRoom(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	disk := &disk{}
	disk.free.Store(900)
	withSpace(t, at, disk.space(), nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	prepare(t, s, at, d, pattern(1, 4096))
	create(t, d, "unused", 8<<20)
	dev, other := open(t, s, "vms/prod/disk0"), open(t, s, "vms/prod/disk0")

	disk.free.Store(30)
	sitetest.Eventually(t, "it is looked at", func() bool { return d.opened.Journal.CheckSpace(diskspace.Data, 0) != nil })
	waiting := make(chan error, 1)
	go func() { waiting <- <-later(t, other, pattern(2, 4096), 4096, false) }()
	sitetest.Eventually(t, "the disk is named", func() bool {
		s := d.localStatus()
		return s.State == "full" && strings.Contains(s.Error.String(), "/the/disk")
	})
	for i := range uint64(5000) {
		if err := discard(t, dev, i%1000*4096, 4096); err != nil {
			t.Fatalf("discard %d: %v", i, err)
		}
	}
	must(t, at, d, api.SnapRemove, snapRequest("disk0", "s1"))
	must(t, at, d, api.ImageRemove, api.ImageRequest{Image: "unused"})
	must(t, at, d, api.JournalReset, api.Nothing{})
	select {
	case err := <-waiting:
		t.Fatalf("the write did not wait: %v", err)
	default:
	}

	d.opened.writer.SetFullTimeout(0)
	disk.free.Store(20)
	sitetest.Eventually(t, "discards are refused before recovery has no room", func() bool {
		return fault.CodeOf(discard(t, dev, 0, 4096)) == fault.NoSpace
	})
	if err := <-waiting; fault.CodeOf(err) != fault.NoSpace {
		t.Errorf("a write that waited in vain: %v", err)
	}
	wantNil(t, s.stop(d)) // which takes a checkpoint
	d = acquire(t, s)

	disk.free.Store(900)
	sitetest.Eventually(t, "there is room", func() bool { return d.localStatus().State == string(Ready) })
	dev = open(t, s, "vms/prod/disk0")
	write(t, dev, pattern(3, 4096), 0, true)
	if !bytes.Equal(read(t, dev, 0, 4096), pattern(3, 4096)) {
		t.Error("it is not read back")
	}
}

// A comparison that writes wants room like any other write: it leaves alone what is kept for
// what makes room.
func TestFullDiskRefusesCompareAndWrite(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	disk := &disk{}
	disk.free.Store(900)
	withSpace(t, at, disk.space(), nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	d.opened.writer.SetFullTimeout(0)
	request := api.ImageCompareRequest{Image: "disk0", Compare: make([]byte, 512), Data: pattern(1, 512)}

	disk.free.Store(30)
	sitetest.Eventually(t, "it is looked at", func() bool { return d.opened.Journal.CheckSpace(diskspace.Data, 0) != nil })
	if err := d.opened.ranges.Compare(t.Context(), request); fault.CodeOf(err) != fault.NoSpace {
		t.Errorf("on a full disk: %v", err)
	}
	disk.free.Store(900)
	sitetest.Eventually(t, "there is room", func() bool { return d.opened.ranges.Compare(t.Context(), request) == nil })
}

// What is zeroed or filled needs room for all of its range, of which the log carries next to
// nothing: it is refused before it is logged, or it could never be applied. What has its space
// already needs none.
func TestFullDiskRefusesWhatFillsIt(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	disk := &disk{}
	disk.free.Store(100)
	withSpace(t, at, disk.space(), nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 1<<30)
	d.opened.writer.SetFullTimeout(0)
	dev := open(t, s, "vms/prod/disk0")
	zero := func(offset, length uint64) error {
		done := make(chan error, 1)
		dev.Zero(t.Context(), nbd.ZeroRequest{Offset: offset, Length: length, NoHole: true}, func(err error) { done <- err })
		return <-done
	}
	fill := func(offset, length uint64) error {
		return d.opened.ranges.Fill(t.Context(), api.ImageFillRequest{Image: "disk0", Offset: offset, Length: length, Pattern: []byte{1, 2}})
	}
	for what, change := range map[string]func(offset, length uint64) error{"zeroed": zero, "filled": fill} {
		if err := change(0, 64<<20); fault.CodeOf(err) != fault.NoSpace {
			t.Errorf("64 MiB are %s where 52 are left: %v", what, err)
		}
	}
	wantNil(t, zero(0, 16<<20))
	wantNil(t, d.opened.Applier.Drain(t.Context()))
	disk.free.Store(30)
	sitetest.Eventually(t, "it is looked at", func() bool { return d.opened.Journal.CheckSpace(diskspace.Data, 0) != nil })
	disk.free.Store(60)
	sitetest.Eventually(t, "it is looked at again", func() bool { return d.opened.Journal.CheckSpace(diskspace.DataAfterRefusal, 0) == nil })
	if err := zero(32<<20, 16<<20); fault.CodeOf(err) != fault.NoSpace {
		t.Errorf("16 MiB are zeroed where 12 are left: %v", err)
	}
	for _, change := range []func(offset, length uint64) error{zero, fill} {
		if err := change(0, 16<<20); err != nil {
			t.Errorf("what has its space: %v", err)
		}
	}
}

func TestWhenFollowersAreAskedToCommit(t *testing.T) {
	t.Parallel()
	last := commitRequest{time.Unix(1, 0), 1000}
	for name, c := range map[string]struct {
		after                time.Duration
		written, held, limit uint64
		want                 bool
	}{
		"no limit":                {time.Hour, 1 << 40, 1 << 40, 0, false},
		"little written":          {time.Hour, 24, 49, 100, false},
		"a quarter written":       {0, 25, 25, 100, true},
		"and trimmed already":     {0, 25, 24, 100, false},
		"half full":               {commitRequestInterval, 0, 50, 100, true},
		"half full, asked lately": {commitRequestInterval - 1, 24, 99, 100, false},
	} {
		if got := (commitRequest{last.at.Add(c.after), last.logged + c.written}).isDue(last, c.held, c.limit); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestNearlyFull(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		bytes, bound uint64
		was, want    bool
	}{
		{0, 0, false, false},
		{1 << 40, 0, true, false},
		{1 << 63, 1<<64 - 1, false, false},
		{79, 100, false, false},
		{80, 100, false, true},
		{100, 100, false, true},
		{1 << 62, 1 << 62, false, true},
		{79, 100, true, true},
		{70, 100, true, true},
		{69, 100, true, false},
	} {
		if got := nearlyFull(c.bytes, c.bound, c.was); got != c.want {
			t.Errorf("%d of %d, before %v: %v", c.bytes, c.bound, c.was, got)
		}
	}
}

// A journal that is full again and again within seconds is one alarm, with one end.
func TestShortageIsToldOnce(t *testing.T) {
	t.Parallel()
	var s shortage
	told := ""
	for second := range 100 {
		now := time.Unix(int64(second), 0)
		switch {
		case second >= 10 && second < 40 && second%5 == 0, second == 90: // full, and room a second later
			if s.update(true, now) {
				told += fmt.Sprintf("full at %d, ", second)
			}
		default:
			if s.update(false, now) {
				t.Errorf("%d: room is told as a want of it", second)
			}
		}
		if s.takeEnded(20*time.Second, now) {
			told += fmt.Sprintf("room at %d, ", second)
		}
	}
	if want := "full at 10, room at 56, full at 90, "; told != want {
		t.Errorf("told: %s not %s", told, want)
	}
}
