package diskspace

import (
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"
)

const (
	mebibyte = 1 << 20
	plenty   = 1 << 50
)

// sampled records a disk for some time. used returns the bytes of images and of journals after so many seconds.
func sampled(d time.Duration, used func(seconds uint64) (images, journals uint64)) (samples []Sample) {
	for t := time.Duration(0); t <= d; t += SampleInterval {
		images, journals := used(uint64(t.Seconds()))
		samples = record(samples, Sample{time.Unix(0, 0).Add(t), plenty - images - journals, journals})
	}
	return samples
}

func TestWhenADiskIsFull(t *testing.T) {
	t.Parallel()
	const room, hour, day = 3600 * mebibyte, 3600, 24 * time.Hour
	steady := func(s uint64) (uint64, uint64) { return s * mebibyte, 0 }
	journal := func(s uint64) (uint64, uint64) { return 0, s * mebibyte }
	both := func(s uint64) (uint64, uint64) { return s * mebibyte, s * mebibyte }
	for name, c := range map[string]struct {
		observed    time.Duration
		used        func(seconds uint64) (images, journals uint64)
		journalRoom uint64
		want        time.Duration
	}{
		"no samples":             {-1, steady, 0, 0},
		"one sample":             {0, steady, 0, 0},
		"less than a minute":     {50 * time.Second, steady, 0, 0},
		"a minute":               {time.Minute, steady, 0, time.Hour},
		"three days":             {3 * day, steady, 0, time.Hour},
		"idle":                   {time.Hour, func(uint64) (uint64, uint64) { return 9, 9 }, 0, 0},
		"shrinking":              {time.Hour, func(s uint64) (uint64, uint64) { return (hour - s) * mebibyte, 0 }, 0, 0},
		"a trickle":              {time.Hour, func(s uint64) (uint64, uint64) { return s * 100, 0 }, 0, 0},
		"one import":             {time.Hour, func(s uint64) (uint64, uint64) { return min(s/3000, 1) << 34, 0 }, 0, 0},
		"growth and an import":   {time.Hour, func(s uint64) (uint64, uint64) { return s*mebibyte + min(s/3000, 1)<<34, 0 }, 0, time.Hour},
		"growth that has ended":  {time.Hour, func(s uint64) (uint64, uint64) { return min(s, 1500) * mebibyte, 0 }, 0, 0},
		"growth after idle days": {2 * day, func(s uint64) (uint64, uint64) { return (max(s, 47*hour) - 47*hour) * mebibyte, 0 }, 0, time.Hour},
		"written and removed":    {15 * time.Minute, func(s uint64) (uint64, uint64) { return s % 900 * mebibyte, 0 }, 0, 0},
		"a journal that fits":    {time.Hour, journal, room - 1, 0},
		"a journal that doesn't": {time.Hour, journal, room + 1, time.Hour},
		"a journal that is cut":  {time.Hour, func(s uint64) (uint64, uint64) { return 0, s % 170 * mebibyte }, room / 2, 0},
		"both, within the limit": {time.Hour, both, room, 30 * time.Minute},
		"both, up to the limit":  {time.Hour, both, room / 6, 50 * time.Minute},
	} {
		got := Predict(sampled(c.observed, c.used), room, c.journalRoom)
		if (got.FullIn-c.want).Abs() > c.want/100 || (got == Forecast{}) != (c.want == 0) {
			t.Errorf("%s: %+v, want full in %v", name, got, c.want)
		}
	}
	for _, room := range []uint64{0, math.MaxUint64} {
		if got := Predict(sampled(time.Hour, steady), room, 0); got != (Forecast{}) {
			t.Errorf("with room for %d bytes: %+v", room, got)
		}
	}
}

// Something always grows a little on a real disk, and the parts of a window move across a burst as time passes.
func TestABurstGivesNoForecastHoweverLongAgoItWas(t *testing.T) {
	t.Parallel()
	const begins, lasts = 30 * 60, 2 * 60
	used := func(s uint64) (uint64, uint64) { return s*100 + min(max(s, begins)-begins, lasts)*100*mebibyte, 0 }
	for observed := begins * time.Second; observed < 3*time.Hour; observed += time.Minute {
		if got := Predict(sampled(observed, used), 70<<30, 0); got != (Forecast{}) {
			t.Fatalf("after %v: %+v", observed, got)
		}
	}
}

func TestSamplesAreBoundedAndCoverADay(t *testing.T) {
	t.Parallel()
	samples := sampled(3*longWindow, func(uint64) (uint64, uint64) { return 0, 0 })
	if span := samples[len(samples)-1].At.Sub(samples[0].At); len(samples) > 500 || span > longWindow || span < longWindow*9/10 {
		t.Errorf("%d samples cover %v", len(samples), span)
	}
}

func TestGaugeShowsTheDiskThatNeedsAttentionFirst(t *testing.T) {
	t.Parallel()
	now, free := time.Unix(0, 0), []uint64{8 << 30, 50 << 30}
	g := &Gauge{now: func() time.Time { return now }, journals: map[string]Journals{}, samples: make([][]Sample, 2)}
	for i := range free {
		g.disks = append(g.disks, gaugedDisk{measure: func() []Limit {
			return []Limit{{Unit: Bytes, Free: plenty, Total: plenty}, {Unit: Inodes, Total: 9}, {Unit: Bytes, Quota: "user 1", Free: free[i], Total: 100 << 30}}
		}})
	}
	if l, _ := g.Level(); l != (Level{Total: 100 << 30, Free: 8 << 30, Reserve: 1 << 30}) {
		t.Errorf("the fuller one: %+v", l)
	}
	for range 10 {
		now, free[1] = now.Add(SampleInterval), free[1]-1<<30
		g.Sample("journal", Journals{})
		g.Sample("replayer", Journals{})
	}
	if l, _ := g.Level(); l.Free != 40<<30 || l.FullIn.Round(time.Second) != 39*SampleInterval {
		t.Errorf("the one that is filling: %+v", l)
	}
	free[0] = 1 << 30
	if l, _ := g.Level(); l.Free != 1<<30 {
		t.Errorf("the one that is nearly full: %+v", l)
	}
	if _, known := (*Disks)(nil).Gauge().Level(); known {
		t.Error("no disks have a level")
	}
}

func TestWalkFindsAllocatedBytesAndLinks(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	path := func(name string) string { return filepath.Join(folder, name) }
	for _, err := range []error{
		os.Mkdir(path("real"), 0o700), os.Symlink("real", path("link")), os.Symlink("..", path("real/up")),
		os.WriteFile(path("real/a"), []byte("a"), 0o600), os.Link(path("real/a"), path("real/b")),
		os.WriteFile(path("real/sparse"), nil, 0o600), os.Truncate(path("real/sparse"), 1<<30),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	found := map[string]File{}
	for _, root := range []string{"link", "absent"} {
		if err := Walk(t.Context(), path(root), func(f File) { found[filepath.Base(f.Path)] = f }); err != nil {
			t.Fatal(err)
		}
	}
	if a := found["a"]; len(found) != 5 || a.Inode == 0 || a.Inode != found["b"].Inode || found["sparse"].Inode != 0 || found["sparse"].Bytes > mebibyte {
		t.Errorf("%+v", found)
	}
}
