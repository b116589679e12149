package journal

import (
	"context"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/host"
	"tidemark/internal/store"
)

const (
	// jobRest is how much longer than a step lasted a job waits while clients write: the disk is theirs first.
	jobRest = 2
	// jobRestMax bounds that: a step that seemed to last for hours was this process standing still.
	jobRestMax = time.Second
)

// stepBytes returns how much a job copies at a time: under a limit, a quarter of a second's worth.
func stepBytes(bandwidth uint64) uint64 {
	if bandwidth == 0 {
		return store.StepBytes
	}
	return min(max(bandwidth/4, store.BlockSize), store.StepBytes)
}

// meter says how far the work of a job has come, in bytes.
type meter struct {
	mu         sync.Mutex
	done, left uint64
	known      bool
}

func (m *meter) set(done, left uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done, m.left, m.known = done, left, true
}

func (m *meter) add(bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done, m.left = m.done+bytes, m.left-min(bytes, m.left)
}

func (m *meter) read() (done, left uint64, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.done, m.left, m.known
}

// pacer spaces the steps of a job by its bandwidth, as that is at each moment. A step is waited for before it is
// taken, so there is no first burst.
type pacer struct {
	copy   *host.Copy
	writer *writer
	id     events.Position
	ending events.JobEnding // of the job when its work began
	meter  *meter

	owed float64   // bytes that are to be waited for; below zero, bytes that were and are not used
	paid time.Time // up to when the waiting is counted
	rest time.Duration
	seen events.Position // where the journal ended at the last step
}

// step calls do, which returns how many bytes it has copied, when about as many as expected are due and the disk
// has room. It returns [errOvertaken] once the job is decided otherwise than when its work began.
func (p *pacer) step(ctx context.Context, expected uint64, do func() (uint64, error)) error {
	p.owed += float64(expected)
	if err := p.await(ctx); err != nil {
		return err
	}
	use := diskspace.Data
	if p.ending != "" { // it merges, and the compactor keeps that within the disk's room
		use = diskspace.Release
	} else if err := p.awaitRoom(ctx, expected); err != nil {
		return err
	}
	if err := p.writer.awaitRoom(ctx, use); err != nil {
		return err
	}
	began := time.Now()
	bytes, err := do()
	p.copy.Dir.Service.Bus.Wrote(int(bytes))
	p.meter.add(bytes)
	p.owed += float64(bytes) - float64(expected)
	head := p.copy.Tail.Marks().Logged.Position
	if p.rest = 0; p.seen != 0 && p.seen != head {
		p.rest = min(jobRest*time.Since(began), jobRestMax)
	}
	p.seen = head
	return err
}

// awaitRoom returns when the job may add so many bytes to the disk.
func (p *pacer) awaitRoom(ctx context.Context, bytes uint64) error {
	if bytes == 0 {
		return nil
	}
	return p.writer.AwaitBackgroundSpace(ctx, p.copy.Dir.Service.Bus, bytes, p.await)
}

// own is step for a change that goes through the journal, which counts its bytes by itself.
func (p *pacer) own(ctx context.Context, bytes uint64, submit func()) error {
	p.owed += float64(bytes)
	if err := p.await(ctx); err != nil {
		return err
	}
	if err := p.awaitRoom(ctx, bytes); err != nil {
		return err
	}
	submit()
	p.meter.add(bytes)
	return nil
}

// await returns when nothing is owed and the job is not paused.
func (p *pacer) await(ctx context.Context) error {
	for rested := time.Now().Add(p.rest); ; {
		_, changed := p.copy.Replica.Jobs().All()
		job, ok := p.copy.Replica.Jobs().Get(p.id)
		if !ok || job.Ending != p.ending {
			return errOvertaken
		}
		var due <-chan time.Time
		if job.Ending == events.JobCancelled || job.Ending == events.JobFailed {
			job.Intent.Bandwidth = 0 // clients wait until it is undone
		}
		if job.Paused {
			p.paid = time.Time{}
		} else if wait := max(p.pay(job.Intent.Bandwidth, time.Now()), time.Until(rested)); wait > 0 {
			due = time.After(wait)
		} else {
			return ctx.Err()
		}
		select {
		case <-changed:
		case <-due:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// pay counts the time up to now against what is owed, and returns how long the rest takes at a bandwidth. Time
// that was not used is saved up to a second.
func (p *pacer) pay(bandwidth uint64, now time.Time) time.Duration {
	rate := float64(bandwidth)
	if !p.paid.IsZero() {
		p.owed = max(p.owed-rate*now.Sub(p.paid).Seconds(), -rate)
	}
	if p.paid = now; bandwidth == 0 {
		p.owed = 0
		return 0
	}
	return time.Duration(min(p.owed/rate, time.Second.Seconds()) * float64(time.Second))
}
