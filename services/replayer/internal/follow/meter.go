package follow

import (
	"sync"
	"time"

	"tidemark/internal/proto/rpc"
)

const (
	// meterWindow is the period over which a rate is averaged, and meterStep the least time between two samples.
	meterWindow = 5 * time.Second
	meterStep   = 250 * time.Millisecond
)

// Meter measures the progress and the rate of a transfer.
type Meter struct {
	mu      sync.Mutex
	counted rpc.Progress // without the fields that progress computes
	began   time.Time
	// samples cover the last meterWindow, oldest first.
	samples []meterSample
	// done and size are the job's bytes, including data that was already here or needs no transfer.
	done, size uint64
}

// meterSample is the number of bytes copied up to a time.
type meterSample struct {
	at    time.Time
	bytes uint64
}

// newMeter returns a meter for a transfer of that many objects and bytes. done further objects are already here.
func newMeter(done, objects, bytes uint64, now time.Time) *Meter {
	return &Meter{
		counted: rpc.Progress{Objects: done, ObjectsTotal: done + objects, BytesTotal: bytes},
		began:   now,
		samples: []meterSample{{now, 0}},
	}
}

// NewJobMeter returns a meter that tracks only how much of a job of size bytes is done.
func NewJobMeter(size uint64) *Meter { return &Meter{size: size} }

// add counts copied objects and bytes.
func (m *Meter) add(objects, bytes uint64, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.counted.Objects += objects
	m.counted.Bytes += bytes
	last := &m.samples[len(m.samples)-1]
	if len(m.samples) > 1 && now.Sub(last.at) < meterStep {
		last.bytes = m.counted.Bytes
		return
	}
	m.samples = append(m.samples, meterSample{now, m.counted.Bytes})
	for len(m.samples) > 2 && now.Sub(m.samples[1].at) > meterWindow {
		m.samples = m.samples[1:]
	}
}

// AddDone counts bytes of the job as done.
func (m *Meter) AddDone(bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done += bytes
}

// Extent returns how many bytes of the job are done, and its size. Both are zero for a nil meter.
func (m *Meter) Extent() (done, size uint64) {
	if m == nil {
		return 0, 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.done, m.size
}

// progress returns the progress of the transfer. Idle time lowers the rate.
func (m *Meter) progress(now time.Time) *rpc.Progress {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.counted
	first := m.samples[0]
	for _, r := range m.samples[1:] {
		if now.Sub(r.at) > meterWindow {
			first = r
		}
	}
	if passed := now.Sub(first.at).Seconds(); passed > 0 {
		p.Rate = float64(p.Bytes-first.bytes) / passed
	}
	if p.Rate > 0 && p.BytesTotal > p.Bytes {
		p.SecondsLeft = float64(p.BytesTotal-p.Bytes) / p.Rate
	}
	return &p
}
