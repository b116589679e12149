package job

import (
	"context"
	"sync"
	"time"

	"tidemark/internal/proto/rpc"
)

// TimerSlack is the [Rule.Credit] that only keeps late timers from lowering a job's rate.
const TimerSlack = 10 * time.Millisecond

// Rule is how a kind of job yields to guests. Work that competes for the disk pauses in proportion to its steps, so
// that its pace follows the disk. Work that competes for the processor keeps to a bandwidth.
type Rule struct {
	// Busy reports whether there are guests to yield to. If it is nil, the meter never yields.
	Busy func() bool
	// PauseFactor is the ratio of a pause to the step before it; see [Meter.Yield].
	PauseFactor int
	// PauseMax bounds that pause. A step that seems to have taken hours means that the process was suspended.
	PauseMax time.Duration
	// BusyBandwidth is the most bytes per second beside guests, or zero.
	BusyBandwidth uint64
	// Credit is how far a job that was slower than its bandwidth may catch up. With any credit, it also makes up for
	// a delay of less than one step.
	Credit time.Duration
}

func (r Rule) busy() bool { return r.Busy != nil && r.Busy() }

func (r Rule) pause(step time.Duration) time.Duration {
	return min(time.Duration(r.PauseFactor)*step, r.PauseMax)
}

// Limit is what the operator allows a job.
type Limit struct {
	Bandwidth uint64 // bytes per second; zero is unlimited
	Paused    bool
}

// LimitFunc reads a job's limit from wherever the job is recorded. The channel is closed when that may have changed. An
// error ends [Meter.Admit].
type LimitFunc func() (_ Limit, changed <-chan struct{}, _ error)

// Fixed returns a limit that never changes.
func Fixed(bandwidth uint64) LimitFunc {
	return func() (Limit, <-chan struct{}, error) { return Limit{Bandwidth: bandwidth}, nil, nil }
}

// Meter paces a job, and counts its progress in bytes. Its methods may be called concurrently.
type Meter struct {
	// OnProgress, if set before the first use, gets each change of the progress, in order. It must not call the meter.
	OnProgress func(rpc.Progress)

	rule  Rule
	limit LimitFunc
	turn  chan struct{} // callers of Admit wait one after another, because they share the limit

	mu          sync.Mutex
	done, total uint64
	backlog     float64       // bytes still to wait for; negative for credit
	accountedAt time.Time     // up to when time has paid for the backlog; zero while it does not pay
	pause       time.Duration // before the next step
}

// NewMeter returns a meter without credit, so that a job does not begin with a burst.
func NewMeter(rule Rule, limit LimitFunc) *Meter {
	return &Meter{rule: rule, limit: limit, turn: make(chan struct{}, 1)}
}

// Expect adds to the work that is to be done.
func (m *Meter) Expect(bytes uint64) { m.count(0, bytes) }

// Done counts work that is done.
func (m *Meter) Done(bytes uint64) { m.count(bytes, 0) }

// count adds to the bytes that are done and to the total, and reports the new progress.
func (m *Meter) count(done, total uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done += done
	m.total += total
	if m.OnProgress != nil {
		m.OnProgress(rpc.Progress{Bytes: m.done, BytesTotal: m.total})
	}
}

// Progress returns how much is done, and how much of the expected work is left.
func (m *Meter) Progress() (done, left uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.done, m.total - min(m.done, m.total)
}

// Reset sets the job's progress to the given bytes. It also forgets any pending wait and any credit of bandwidth, so
// that the job is paced as by a new meter.
func (m *Meter) Reset(done, left uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done = done
	m.total = done + left
	m.backlog = 0
	m.accountedAt = time.Time{}
	m.pause = 0
}

// Yield ends a piece of the job's work, whose duration was step. If guests are busy, Yield reports true, and the next
// [Meter.Admit] pauses in proportion to step.
func (m *Meter) Yield(step time.Duration) bool {
	if !m.rule.busy() {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pause = m.rule.pause(step)
	return true
}

// Correct accounts for a step that has moved more or fewer bytes than were admitted.
func (m *Meter) Correct(admitted, moved uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.backlog += float64(moved) - float64(admitted)
}

// Admit blocks until the job may move the given number of bytes. It waits while the operator has paused the job, during
// the pause that [Meter.Yield] has set, and for the time that the bytes take at the job's bandwidth.
func (m *Meter) Admit(ctx context.Context, bytes uint64) error {
	select {
	case m.turn <- struct{}{}:
		defer func() { <-m.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	m.mu.Lock()
	resumes := time.Now().Add(m.pause)
	m.backlog += float64(bytes)
	m.pause = 0
	m.mu.Unlock()

	for ctx.Err() == nil {
		limit, changed, err := m.limit()
		if err != nil {
			return err
		}
		if most := m.rule.BusyBandwidth; most > 0 && m.rule.busy() {
			if limit.Bandwidth == 0 || limit.Bandwidth > most {
				limit.Bandwidth = most
			}
		}
		delay := max(m.account(limit, bytes, time.Now()), time.Until(resumes))
		if delay <= 0 {
			break
		}
		select {
		case <-time.After(delay):
		case <-changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// account returns how long a job must wait before it calls account again. step is the number of bytes that the job
// wants to move next, and a result of zero or less means that it may move them now. The backlog counts the bytes that
// the job must still wait for, and account subtracts the bytes that the bandwidth has allowed since the last call.
//
// Unless the job is paused, the wait is at most a second. A changed bandwidth is applied to all the time since the last
// call, so that time must be short.
func (m *Meter) account(limit Limit, step uint64, now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if limit.Paused {
		m.accountedAt = time.Time{}
		return time.Hour
	}
	rate := float64(limit.Bandwidth)
	if !m.accountedAt.IsZero() {
		m.backlog -= rate * now.Sub(m.accountedAt).Seconds()
	}
	// A negative backlog is credit: bandwidth that the job has not used, and may use to catch up. The rule limits the
	// credit. But if the rule allows any credit, the job may always keep up to step bytes of it.
	if m.rule.Credit == 0 || m.backlog < -float64(step) {
		m.backlog = max(m.backlog, -rate*m.rule.Credit.Seconds())
	}
	m.accountedAt = now
	if rate == 0 { // the bandwidth is unlimited
		m.backlog = 0
		return 0
	}
	return time.Duration(min(m.backlog/rate, 1) * float64(time.Second))
}
