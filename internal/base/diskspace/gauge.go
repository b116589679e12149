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

// NearlyFull reports whether a disk has less than twice its reserve free. Ordinary writes stop when only the reserve is
// free, so they then have less than the size of one reserve left. Retained [History] leaves three times the reserve
// free, so history alone never makes a disk nearly full.
func NearlyFull(free, reserve uint64) bool { return free < 2*reserve }

// worseThan reports whether the disk with the level l needs attention before the disk with the level other. A disk that
// is nearly full comes first, then the disk that is forecast to be full sooner, and then the disk with less room for
// writes.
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

// Gauge returns the gauge that samples the free space of d's folders, for reports and forecasts. The first call creates
// the gauge, so all folders must have been added to d by then. Gauge returns nil if d is nil.
func (d *Disks) Gauge() *Gauge {
	if d == nil {
		return nil
	}
	d.gaugeOnce.Do(func() {
		d.gauge = &Gauge{now: d.now, journals: map[string]Journals{}}
		for _, l := range d.locations {
			if l.folder == "" { // the storage of another process, such as a NATS server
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

// level measures how full the disk is. Both the file system and quotas may limit the disk's bytes, and level uses the
// limit that leaves the least room for writes. known is false if no limit of bytes could be measured.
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

// Sample measures the free space of each disk, and stores it for the forecast of when the disk will be full. It also
// records the current size of the calling service's journals. Each service of the process calls Sample every
// [SampleInterval], so Sample stores no sample of a disk if another service has stored one within the last half
// interval.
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

// journalsOn returns the total size of all services' journals, and the bytes by which they may still grow. The result
// is zero if the journals are not on this disk. The caller holds g.mu.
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

// Level measures the disks of the process, and returns the level of the disk that needs attention first, with a
// forecast of when that disk will be full. known is false if no disk could be measured.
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
