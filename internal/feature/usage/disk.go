package usage

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
)

// sampleDisks samples the node's disks until ctx ends, for the forecast of when they are full.
func sampleDisks(ctx context.Context, s *host.Service) {
	var before map[string]uint64 // the size of each journal at the last sample
	for running := true; running; running = wait.Sleep(ctx, diskspace.SampleInterval) {
		var sum diskspace.Journals
		sizes := map[string]uint64{}
		for folder, c := range s.OpenCopies() {
			if c.Kind == api.CopyStandby { // the journal's files are at this node too, but its size is known only at the owner
				continue
			}
			sizes[folder] = c.Journal.Held()
			sum.Bytes += sizes[folder]
			if sizes[folder] != before[folder] { // an idle journal is not expected to use its room
				sum.Room += journalRoom(c.Journal.Size())
			}
		}
		before = sizes
		s.Disks.Gauge().Sample(s.Name, sum)
	}
}

// journalRoom returns by how many bytes a journal of the given size can still grow. A limit of zero means that the
// journal is unlimited.
func journalRoom(bytes, limit uint64) uint64 {
	const unlimited = 1 << 46 // more than a disk has, and yet a sum of many does not overflow
	if limit == 0 {
		return unlimited
	}
	return limit - min(bytes, limit)
}

// DiskMetrics exports the disk of a process that needs attention first.
type DiskMetrics struct {
	gauge                                *diskspace.Gauge
	total, free, reserve, growth, fullIn *prometheus.Desc
}

// NewDiskMetrics returns the Prometheus metrics of the disk that gauge measures: its size, its free space and when it
// will be full.
func NewDiskMetrics(gauge *diskspace.Gauge) *DiskMetrics {
	desc := func(name, help string) *prometheus.Desc { return prometheus.NewDesc(name, help, nil, nil) }
	return &DiskMetrics{
		gauge:   gauge,
		total:   desc("tidemark_disk_size_bytes", "Size of the disk of this node's data folder; of the fuller one if there are two."),
		free:    desc("tidemark_disk_free_bytes", "Free bytes of that disk."),
		reserve: desc("tidemark_disk_reserve_bytes", "Writes to images wait while fewer bytes than these are free."),
		growth:  desc("tidemark_disk_growth_bytes_per_second", "How fast the free space shrinks; absent without steady growth."),
		fullIn: desc("tidemark_disk_full_in_seconds",
			"When the free space reaches the reserve at that rate; absent without steady growth."),
	}
}

// Describe implements [prometheus.Collector].
func (m *DiskMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.total, m.free, m.reserve, m.growth, m.fullIn} {
		ch <- d
	}
}

// Collect implements [prometheus.Collector].
func (m *DiskMetrics) Collect(ch chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64) { ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v) }
	l, known := m.gauge.Level()
	if known {
		gauge(m.total, float64(l.Total))
		gauge(m.free, float64(l.Free))
		gauge(m.reserve, float64(l.Reserve))
	}
	if l.FullIn > 0 {
		gauge(m.growth, l.Rate)
		gauge(m.fullIn, l.FullIn.Seconds())
	}
}
