package scrub

import (
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

const (
	// jobsMax is how many jobs a history retains.
	jobsMax = 4
	// failedRetryDelay is how soon a failed scrub is repeated, unless the interval is shorter.
	failedRetryDelay = 24 * time.Hour
	// A scrub is overdue a quarter of the interval after it was due, and no sooner than graceMin.
	graceDivisor = 4
	graceMin     = 10 * time.Second
)

// jobRecord is one scrub of a directory's copies.
type jobRecord struct {
	Number uint64 `json:"number"`
	// Round identifies the pass that each copy has to make.
	Round     events.Instant `json:"round"`
	FollowsUp bool           `json:"follows_up,omitempty"` // it completes the round of an earlier job, and leaves the schedule alone
	Automatic bool           `json:"automatic,omitempty"`
	Paused    bool           `json:"paused,omitempty"`
	Bandwidth uint64         `json:"bandwidth,omitempty"`
	// Trust is set only while the job is open.
	Trust   *api.ScrubTrust  `json:"trust,omitempty"`
	Created events.Instant   `json:"created"`
	Ended   events.Instant   `json:"ended,omitzero"`
	Ending  events.JobEnding `json:"ending,omitempty"`
	Error   string           `json:"error,omitempty"`
	Result  *api.ScrubResult `json:"result,omitempty"` // nil unless it has completed or failed
}

func (j jobRecord) id() string { return fmt.Sprintf("%s-%d", events.JobScrub, j.Number) }

func (j jobRecord) open() bool { return j.Number > 0 && j.Ending == "" }

func (j jobRecord) running() bool { return j.open() && !j.Paused }

// missed reports whether the job has completed without a copy.
func (j jobRecord) missed(name string) bool {
	return j.Ending == events.JobCompleted && j.Result != nil && slices.Contains(j.Result.NotScrubbed(), name)
}

// history is what all copies of a site know of their scrubs. Its methods return a changed history, and leave the
// receiver as it is.
type history struct {
	// Revision orders histories. It is zero before the first job.
	Revision events.Instant `json:"revision,omitzero"`
	// Scrubbed is when a job last completed, and Attempted when one last ended. Both begin as the time when a version
	// that scrubs first had the copy.
	Scrubbed  events.Instant   `json:"scrubbed"`
	Attempted events.Instant   `json:"attempted"`
	Jobs      []jobRecord      `json:"jobs,omitempty"` // oldest first; all but the last have ended
	Last      *api.ScrubResult `json:"last,omitempty"` // of the last completed job
}

// newest returns the last job, or the zero job.
func (h history) newest() jobRecord {
	if len(h.Jobs) == 0 {
		return jobRecord{}
	}
	return h.Jobs[len(h.Jobs)-1]
}

// nextRevision increases even if the clock goes back.
func (h history) nextRevision(now events.Instant) events.Instant { return max(now, h.Revision+1) }

// with returns the history with the job j added as the newest, and with a new revision. If the newest job has j's
// number, j replaces it. Only the last [jobsMax] jobs are kept.
func (h history) with(j jobRecord, now events.Instant) history {
	earlier := h.Jobs
	if h.newest().Number == j.Number {
		earlier = earlier[:len(earlier)-1]
	}
	dropped := max(0, len(earlier)+1-jobsMax) // the oldest jobs make room
	h.Jobs = append(slices.Clone(earlier[dropped:]), j)
	h.Revision = h.nextRevision(now)
	return h
}

// begin returns the history with j added as a new scrub job. Unless j names a round, it gets a new round, which makes
// every copy read all its blocks again. No other job may be open.
func (h history) begin(j jobRecord, now events.Instant) history {
	j.Number = h.newest().Number + 1
	if j.Round == 0 {
		j.Round = h.nextRevision(now)
	}
	j.Created = now
	return h.with(j, now)
}

// end returns the history with its open scrub job ended. It also moves the times from which the next automatic scrub is
// scheduled, unless the job has only caught up a copy that an earlier job missed.
func (h history) end(ending events.JobEnding, why string, result *api.ScrubResult, now events.Instant) history {
	j := h.newest()
	j.Ending = ending
	j.Error = why
	j.Result = result
	j.Ended = now
	j.Paused = false
	j.Trust = nil
	if ending == events.JobCompleted {
		h.Last = result
	}
	if !j.FollowsUp {
		h.Attempted = now
		if ending == events.JobCompleted {
			h.Scrubbed = now
		}
	}
	return h.with(j, now)
}

// request returns the history after an operator has asked for a scrub. If a requested scrub is open, the request joins
// that job and resumes it. If an automatic scrub is open, the request cancels it and begins a new job. A request that
// names a copy to trust replaces any open job.
func (h history) request(r api.ScrubRequest, now events.Instant) history {
	if j := h.newest(); j.open() && (j.Automatic || r.Trust != nil) {
		h = h.end(events.JobCancelled, "a requested scrub has replaced it", nil, now)
	}
	if !h.newest().open() {
		h = h.begin(jobRecord{Trust: r.Trust}, now)
	}
	j := h.newest()
	j.Paused = false
	if r.Bandwidth != nil {
		j.Bandwidth = *r.Bandwidth
	}
	return h.with(j, now)
}

// control returns the history after the open scrub job was cancelled, paused, resumed or given a new bandwidth, as r
// says.
func (h history) control(r api.JobVerbRequest, now events.Instant) history {
	j := h.newest()
	switch r.Verb {
	case events.JobCancel:
		return h.end(events.JobCancelled, "", nil, now)
	case events.JobLimit:
		j.Bandwidth = r.Bandwidth
	default:
		j.Paused = r.Verb == events.JobPause
	}
	return h.with(j, now)
}

// followUp returns the job that scrubs a copy which was absent from the newest job. If that job has left no damaged,
// unproven or differing blocks, the new job continues its round, so the other copies read nothing again. Otherwise all
// copies are scrubbed again, because the returned copy may repair or confirm those blocks.
func (h history) followUp() jobRecord {
	last := h.newest()
	j := jobRecord{Automatic: true, Bandwidth: last.Bandwidth}
	if r := last.Result; r.DamagedBlocks+r.UnprovenBlocks+r.DifferingBlocks == 0 {
		j.Round = last.Round
		j.FollowsUp = true
	}
	return j
}

// notAfter returns the history with the times of the last scrub limited to now. A wrong clock may have put them in the
// future, which would delay the next automatic scrub.
func (h history) notAfter(now events.Instant) history {
	h.Scrubbed = min(h.Scrubbed, now)
	h.Attempted = min(h.Attempted, now)
	return h
}

// dueIn returns the time until the next automatic scrub, which is negative once that is late. every must be positive.
func (h history) dueIn(every time.Duration, now events.Instant) time.Duration {
	if h.newest().Ending == events.JobFailed {
		every = min(every, failedRetryDelay)
	}
	return every - max(0, now.Sub(h.Attempted))
}

// overdue reports whether the last completed scrub is much older than the interval. With an interval of zero it never is.
func (h history) overdue(every time.Duration, now events.Instant) bool {
	late := max(0, now.Sub(h.Scrubbed)) - every
	grace := max(every/graceDivisor, graceMin)
	return every > 0 && late > grace
}
