package jobs

import (
	"context"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/writer"
)

const (
	// pauseFactor is how many times the duration of a step a job pauses while clients write, so that they get the disk.
	pauseFactor = 2
	// pauseMax bounds that pause. A step that seems to have taken hours means that the process was suspended.
	pauseMax = time.Second
)

// stepBytes returns how much a job copies at a time: with a bandwidth limit, a quarter of a second's worth.
func stepBytes(bandwidth uint64) uint64 {
	if bandwidth == 0 {
		return store.StepBytes
	}
	return min(max(bandwidth/4, store.BlockSize), store.StepBytes)
}

// meter records the progress of a job, in bytes.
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

// pacer spaces the steps of a job according to its current bandwidth limit. It waits before each step, so there is no
// initial burst.
type pacer struct {
	copy   *host.Copy
	writer *writer.Writer
	id     events.Position
	ending events.JobEnding // of the job when its work began
	meter  *meter

	backlog     float64   // bytes still to wait for; negative for unused credit
	accountedAt time.Time // up to when elapsed time has been credited
	pause       time.Duration
	lastHead    events.Position // the journal's end at the last step
}

// step waits until the bandwidth allows the expected bytes and the disk has space, and calls do, which returns the
// bytes that it has copied. It returns [errJobChanged] if the job's ending has changed since the work began.
func (p *pacer) step(ctx context.Context, expected uint64, do func() (uint64, error)) error {
	p.backlog += float64(expected)
	if err := p.await(ctx); err != nil {
		return err
	}
	use := diskspace.Data
	if p.ending != "" { // it only merges, and the compactor keeps that within the free space
		use = diskspace.Release
	} else if err := p.awaitSpace(ctx, expected); err != nil {
		return err
	}
	if err := p.writer.AwaitSpace(ctx, use); err != nil {
		return err
	}
	began := time.Now()
	bytes, err := do()
	p.copy.Dir.Service.Bus.Wrote(int(bytes))
	p.meter.add(bytes)
	p.backlog += float64(bytes) - float64(expected)
	head := p.copy.Tail.Marks().Logged.Position
	if p.pause = 0; p.lastHead != 0 && p.lastHead != head {
		p.pause = min(pauseFactor*time.Since(began), pauseMax)
	}
	p.lastHead = head
	return err
}

// awaitSpace returns when the job may add the given bytes to the disk.
func (p *pacer) awaitSpace(ctx context.Context, bytes uint64) error {
	if bytes == 0 {
		return nil
	}
	return p.writer.AwaitBackgroundSpace(ctx, p.copy.Dir.Service.Bus, bytes, p.await)
}

// stepLogged is step for a change that goes through the journal, which accounts for the disk space itself.
func (p *pacer) stepLogged(ctx context.Context, bytes uint64, submit func()) error {
	p.backlog += float64(bytes)
	if err := p.await(ctx); err != nil {
		return err
	}
	if err := p.awaitSpace(ctx, bytes); err != nil {
		return err
	}
	submit()
	p.meter.add(bytes)
	return nil
}

// await returns when the backlog is gone and the job is not paused.
func (p *pacer) await(ctx context.Context) error {
	for pauseEnd := time.Now().Add(p.pause); ; {
		_, changed := p.copy.Replica.Jobs().All()
		job, ok := p.copy.Replica.Jobs().Get(p.id)
		if !ok || job.Ending != p.ending {
			return errJobChanged
		}
		var due <-chan time.Time
		if job.Ending == events.JobCancelled || job.Ending == events.JobFailed {
			job.Intent.Bandwidth = 0 // clients wait until the job is undone
		}
		if job.Paused {
			p.accountedAt = time.Time{}
		} else if delay := max(p.account(job.Intent.Bandwidth, time.Now()), time.Until(pauseEnd)); delay > 0 {
			due = time.After(delay)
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

// account credits the time up to now against the backlog, and returns how long the rest takes at the bandwidth, at most
// a second. Unused time is saved up to one second.
func (p *pacer) account(bandwidth uint64, now time.Time) time.Duration {
	rate := float64(bandwidth)
	if !p.accountedAt.IsZero() {
		p.backlog = max(p.backlog-rate*now.Sub(p.accountedAt).Seconds(), -rate)
	}
	if p.accountedAt = now; bandwidth == 0 {
		p.backlog = 0
		return 0
	}
	return time.Duration(min(p.backlog/rate, time.Second.Seconds()) * float64(time.Second))
}
