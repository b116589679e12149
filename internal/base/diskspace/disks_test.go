package diskspace

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const mib = 1 << 20

// TestWhichUsesAreAdmitted is the table of the package comment.
func TestWhichUsesAreAdmitted(t *testing.T) {
	const reserve = 80
	uses := []Use{DataAfterRefusal, Data, Release, Admitted, Recovery}
	for _, c := range []struct {
		name           string
		free, underway uint64
		refused        int // so many uses, of those above
	}{
		{"much is free", 1000, 0, 0},
		{"a little more than the reserve", 90, 0, 0},
		{"just the reserve", 80, 0, 1},
		{"something of the reserve is used", 79, 0, 2},
		{"half of it is", 40, 0, 2},
		{"more than half", 39, 0, 3},
		{"more than three quarters", 19, 0, 4},
		{"nearly all", 9, 0, 5},
		{"nothing is free", 0, 0, 5},
		{"much is free, and as much under way", 1000, 1000, 3},
		{"more is under way than is free", 100, 1 << 40, 3},
		{"the reserve is free beside what is under way", 180, 100, 1},
		{"half of it is free beside what is under way", 140, 100, 2},
	} {
		s := Store{Free: c.free, Reserve: reserve, InFlight: c.underway}
		for i, u := range uses {
			if got := s.Admits(u); got != (i >= c.refused) {
				t.Errorf("%s: use %d is admitted: %v", c.name, u, got)
			}
		}
	}
}

func TestReserves(t *testing.T) {
	for total, want := range map[uint64]uint64{
		0: 0, 60 * mib: 10 * mib, 400 * mib: 48 * mib, 2048 * mib: 2048 * mib / 20, 1 << 40: 1 << 30,
	} {
		if got := DiskReserve(total); got != want {
			t.Errorf("a disk of %d MiB has a reserve of %d MiB, want %d", total/mib, got/mib, want/mib)
		}
	}
	for limit, want := range map[uint64]uint64{64 * mib: 4 * mib, 16 << 30: 64 * mib} {
		if got := JournalReserve(limit); got != want {
			t.Errorf("a journal of %d MiB has a reserve of %d MiB, want %d", limit/mib, got/mib, want/mib)
		}
	}
}

// fakeDisks are disks whose free bytes and time a test sets.
type fakeDisks struct {
	*Disks
	at    time.Time
	bytes map[string]uint64
	looks int
	err   error
}

func newFake(folders ...string) *fakeDisks {
	f := &fakeDisks{at: time.Unix(1000, 0), bytes: map[string]uint64{}}
	f.Disks = WatchBy(func(folder string) (uint64, uint64, error) {
		f.looks++
		return f.bytes[folder], 960 * mib, f.err
	}, folders...)
	f.now = func() time.Time { return f.at }
	return f
}

// Bytes admitted since the last measurement count at once, whether they are written or not. Written bytes are not
// counted twice once a measurement includes them.
func TestUnderwayCounts(t *testing.T) {
	f := newFake("disk")
	f.bytes["disk"] = 148 * mib
	a, b := f.Account(), f.Account()
	check := func(what string, full bool) {
		t.Helper()
		if err := f.Check(Data); errors.Is(err, ErrFull) != full {
			t.Errorf("%s: %v", what, err)
		}
	}
	check("nothing is under way", false)
	a.Set(60 * mib)
	check("60 MiB are", false)
	b.Set(60 * mib)
	check("120 MiB are", true)
	b.Wrote(60 * mib)
	b.Set(0)
	check("60 MiB of them are written, which a look would show", true)
	if says := FullDisk(f.Check(Data)); !strings.Contains(says, "88 MiB are free, 60 MiB are needed for what is under way, and 48 MiB are kept free") {
		t.Error(says)
	}
	f.at, f.bytes["disk"] = f.at.Add(refreshInterval), 88*mib
	check("it shows", true)
	f.bytes["disk"] = 148 * mib
	f.at = f.at.Add(refreshInterval)
	check("something else made room", false)
	a.Set(0)
	f.at, f.bytes["disk"] = f.at.Add(refreshInterval), 49*mib
	check("nothing is under way any more", false)
	if f.looks != 4 {
		t.Errorf("%d looks at 4 moments", f.looks)
	}
}

// The disk that is full is named.
func TestFullDiskIsNamed(t *testing.T) {
	f := newFake("images", "journals")
	f.bytes["images"], f.bytes["journals"] = 1<<40, 40*mib
	if err := f.Check(Data); !errors.Is(err, ErrFull) || !strings.Contains(err.Error(), "journals") {
		t.Errorf("%v", err)
	}
	f.err, f.at = errors.ErrUnsupported, f.at.Add(refreshInterval)
	if err := f.Check(Recovery); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("a disk that cannot be looked at: %v", err)
	}
}

func TestRealDisk(t *testing.T) {
	dir := t.TempDir()
	free, total, err := Free(filepath.Join(dir, "not", "yet", "there"))
	if err != nil || total == 0 || free > total {
		t.Errorf("%d of %d bytes, %v", free, total, err)
	}
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := Free(filepath.Join(file, "below")); err == nil {
		t.Error("there is room below a file")
	}
	if err := (*Disks)(nil).Check(Data); err != nil {
		t.Error(err)
	}
	(*Disks)(nil).Account().Set(1)
}

func TestHistoryGivesWayBeforeData(t *testing.T) {
	const total = 100 << 30
	for _, c := range []struct {
		free, spare uint64
		refused     bool
	}{{5 << 30, 2 << 30, false}, {2 << 30, 0, true}} {
		d := WatchBy(func(string) (uint64, uint64, error) { return c.free, total, nil }, "a")
		d.AddLog("unknown", func() ([]Limit, error) { return []Limit{{Unit: Bytes, Free: math.MaxInt64}}, nil })
		if d.Spare() != c.spare || (d.Check(History) != nil) != c.refused || d.Check(DataAfterRefusal) != nil {
			t.Errorf("%d bytes free: %d to spare, history: %v", c.free, d.Spare(), d.Check(History))
		}
	}
	if spare := Watch().Spare(); spare != math.MaxUint64 {
		t.Errorf("%d bytes to spare where no disk is known", spare)
	}
}
