package jobs

import (
	"errors"
	"math"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"tidemark/events"
	"tidemark/internal/store"
)

// Scenario 22.
func TestPacerWaitsForItsBacklog(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	var p pacer
	now := time.Unix(1, 0)
	for _, c := range []struct {
		what      string
		passed    time.Duration
		bytes     float64
		bandwidth uint64
		want      time.Duration
	}{
		{"there is no first burst", 0, 512, 1024, 500 * ms},
		{"time pays", 250 * ms, 0, 1024, 250 * ms},
		{"a lower limit counts at once", 0, 0, 512, 500 * ms},
		{"and so does a higher one", 0, 0, 2048, 125 * ms},
		{"it is paid", 125 * ms, 0, 2048, 0},
		{"an idle hour saves a second", time.Hour, 0, 1024, 0},
		{"which is spent", 0, 1024, 1024, 0},
		{"and no more", 0, 256, 1024, 250 * ms},
		{"a long wait is taken by the second", 0, 1 << 50, 1, time.Second},
		{"no limit forgives all", 0, 0, 0, 0},
		{"and saves nothing", time.Hour, 0, 0, 0},
		{"for the next one", 0, 512, 1024, 500 * ms},
		{"the largest limit is none", 0, 1 << 20, math.MaxUint64, 0},
	} {
		now, p.backlog = now.Add(c.passed), p.backlog+c.bytes
		if got := max(p.account(c.bandwidth, now), 0); got != c.want {
			t.Errorf("%s: it waits %v, want %v", c.what, got, c.want)
		}
	}
}

func TestPacerKeepsToItsBandwidth(t *testing.T) {
	t.Parallel()
	const bandwidth, step, steps = 3_000_000, 4 << 20, 1000
	var p pacer
	began := time.Unix(1, 0)
	now := began
	for range steps {
		p.backlog += step
		for wait := p.account(bandwidth, now); wait > 0; wait = p.account(bandwidth, now) {
			now = now.Add(wait + time.Millisecond) // timers are late
		}
		now = now.Add(100 * time.Millisecond) // and a step takes time
	}
	if rate := step * steps / now.Sub(began).Seconds(); rate > bandwidth || rate < bandwidth*0.999 {
		t.Errorf("%.0f bytes a second", rate)
	}
}

func TestRetryGivesUp(t *testing.T) {
	t.Parallel()
	job := store.Job{Intent: events.JobCreated{OnError: events.OnErrorRetry}}
	cause := errors.New("x" + strings.Repeat("ä", errorBytesMax))
	if event := failureEvent(job, cause, attemptsMax-1); event != nil {
		t.Errorf("before the last try: %+v", event)
	}
	event, _ := failureEvent(job, cause, attemptsMax).(events.JobDecided)
	if event.Ending != events.JobFailed || len(event.Error) > errorBytesMax || !utf8.ValidString(event.Error) {
		t.Errorf("after it: %+v", event)
	}
	job.Ending = events.JobCancelled
	if event := failureEvent(job, cause, attemptsMax); event != nil {
		t.Errorf("of one that is decided: %+v", event)
	}
}
