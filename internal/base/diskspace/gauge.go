package diskspace

import (
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Level is how full a disk is, in bytes. A quota counts in place of the file system if it leaves less.
type Level struct {
	Total, Free, Reserve uint64
	Forecast
	// Sampled is for how long the process has watched the disk, up to a day.
	Sampled time.Duration
}

// room returns the bytes that [Data] may still take.
func (l Level) room() uint64 { return l.Free - min(l.Free, l.Reserve) }

// NearlyFull reports whether writes have less than one more reserve left. That is less than [History] leaves free, so a
// disk that retained history has filled is not nearly full.
func NearlyFull(free, reserve uint64) bool { return free < 2*reserve }

// worseThan reports whether l needs attention before other.
func (l Level) worseThan(other Level) bool {
	switch {
	case NearlyFull(l.Free, l.Reserve) != NearlyFull(other.Free, other.Reserve):
		return NearlyFull(l.Free, l.Reserve)
	case l.FullIn != other.FullIn: // zero means never
		return other.FullIn == 0 || (l.FullIn != 0 && l.FullIn < other.FullIn)
	}
	return l.room() < other.room()
}

// Journals is the size of some journals, and how many more bytes those that are growing may take.
type Journals struct{ Bytes, Room uint64 }

// Gauge samples the disks of a process, for operators. It shares no lock with the admission of writes. A nil *Gauge
// knows no disk.
type Gauge struct {
	now   func() time.Time
	disks []gaugedDisk

	mu       sync.Mutex
	journals map[string]Journals // by service
	samples  [][]Sample          // in the order of disks
}

type gaugedDisk struct {
	measure  func() []Limit
	journals bool // it holds them
}

// Gauge returns the gauge of the folders that d watches. It must not be called before they have all been added.
func (d *Disks) Gauge() *Gauge {
	if d == nil {
		return nil
	}
	d.gaugeOnce.Do(func() {
		d.gauge = &Gauge{now: d.now, journals: map[string]Journals{}}
		for _, l := range d.locations {
			if l.folder == "" { // another process's
				continue
			}
			logOnSameDisk := func(other location) bool { return other.log && other.folder != "" && sameDisk(l.folder, other.folder) }
			d.gauge.disks = append(d.gauge.disks, gaugedDisk{
				measure:  func() []Limit { return Limits(l.folder) },
				journals: slices.ContainsFunc(d.locations, logOnSameDisk),
			})
		}
		d.gauge.samples = make([][]Sample, len(d.gauge.disks))
	})
	return d.gauge
}

// sameDisk reports whether two folders are on one device. A folder whose device is unknown matches only itself.
func sameDisk(a, b string) bool {
	device := func(folder string) any {
		nearest, _, _ := statNearest(folder) // after an error Stat fails too
		if info, err := os.Stat(nearest); err == nil {
			if s, ok := info.Sys().(*syscall.Stat_t); ok {
				return s.Dev
			}
		}
		return folder
	}
	return device(a) == device(b)
}

// level returns the disk's level by the limit of bytes that leaves the least room. known is false if it has none.
func (d gaugedDisk) level() (least Level, known bool) {
	for _, limit := range d.measure() {
		if limit.Unit != Bytes || limit.Total == 0 {
			continue
		}
		l := Level{Total: limit.Total, Free: limit.Free, Reserve: DiskReserve(limit.Total)}
		if !known || l.room() < least.room() {
			least = l
			known = true
		}
	}
	return least, known
}

// Sample records the journals of a service, and takes a sample of each disk unless another service has just done so.
// Each service calls it every [SampleInterval].
func (g *Gauge) Sample(service string, journals Journals) {
	if g == nil {
		return
	}
	for i, disk := range g.disks {
		l, known := disk.level()
		g.mu.Lock()
		g.journals[service] = journals
		now := Sample{At: g.now(), Free: l.Free, Journals: g.journalsOn(disk).Bytes}
		before := g.samples[i]
		due := len(before) == 0 || now.At.Sub(before[len(before)-1].At) > SampleInterval/2
		if known && due {
			g.samples[i] = record(before, now)
		}
		g.mu.Unlock()
	}
}

// journalsOn sums the journals of all services, if the disk holds them. The caller holds mu.
func (g *Gauge) journalsOn(disk gaugedDisk) (sum Journals) {
	if !disk.journals {
		return sum
	}
	for _, j := range g.journals {
		sum.Bytes += j.Bytes
		sum.Room += j.Room
	}
	return sum
}

// Level measures the disks, and returns the one that needs attention first. known is false if none could be measured.
func (g *Gauge) Level() (worst Level, known bool) {
	if g == nil {
		return Level{}, false
	}
	for i, disk := range g.disks {
		l, ok := disk.level()
		if !ok {
			continue
		}
		g.mu.Lock()
		l.Forecast = Predict(g.samples[i], l.room(), g.journalsOn(disk).Room)
		if samples := g.samples[i]; len(samples) > 0 {
			l.Sampled = samples[len(samples)-1].At.Sub(samples[0].At)
		}
		g.mu.Unlock()
		if !known || l.worseThan(worst) {
			worst = l
			known = true
		}
	}
	return worst, known
}
