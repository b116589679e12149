package scrub

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

const day = 24 * time.Hour

func at(d time.Duration) events.Instant {
	return events.InstantOf(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC).Add(d))
}

func TestSchedule(t *testing.T) {
	fresh := history{Scrubbed: at(0), Attempted: at(0)}
	ended := func(j jobRecord, ending events.JobEnding) history {
		return fresh.begin(j, at(9*day)).end(ending, "", &api.ScrubResult{}, at(10*day))
	}
	for name, c := range map[string]struct {
		history
		every, now, dueIn time.Duration
		overdue           bool
	}{
		"a new copy":              {fresh, 30 * day, 0, 30 * day, false},
		"late, within the grace":  {fresh, 30 * day, 37 * day, -7 * day, false},
		"late":                    {fresh, 30 * day, 38 * day, -8 * day, true},
		"seconds have some grace": {fresh, time.Second, 11 * time.Second, -10 * time.Second, false},
		"completed":               {ended(jobRecord{}, events.JobCompleted), 30 * day, 38 * day, 2 * day, false},
		"cancelled":               {ended(jobRecord{}, events.JobCancelled), 30 * day, 38 * day, 2 * day, true},
		"failed":                  {ended(jobRecord{}, events.JobFailed), 30 * day, 10 * day, day, false},
		"a follow-up":             {ended(jobRecord{FollowsUp: true}, events.JobCompleted), 30 * day, 10 * day, 20 * day, false},
		"the clock went back":     {fresh, 30 * day, -400 * day, 30 * day, false},
		"a month after that":      {fresh.notAfter(at(-400 * day)), 30 * day, -370 * day, 0, false},
	} {
		if in, overdue := c.history.dueIn(c.every, at(c.now)), c.history.overdue(c.every, at(c.now)); in != c.dueIn || overdue != c.overdue {
			t.Errorf("%s: due in %s, overdue: %v", name, in, overdue)
		}
	}
	if fresh.overdue(0, at(4000*day)) {
		t.Error("a scrub that is off is overdue")
	}
}

func TestRequestJoinsARequestAndReplacesTheSchedule(t *testing.T) {
	limit := uint64(5)
	automatic := history{}.begin(jobRecord{Automatic: true}, at(0))
	first := automatic.request(api.ScrubRequest{Bandwidth: &limit}, at(0))
	if j := first.newest(); first.Jobs[0].Ending != events.JobCancelled || j.Automatic || j.Round == automatic.newest().Round || j.Bandwidth != 5 {
		t.Errorf("after an automatic scrub: %+v", first.Jobs)
	}
	if !automatic.newest().running() {
		t.Error("the earlier history has changed")
	}
	second := first.control(api.JobVerbRequest{Verb: events.JobPause}, at(-day)).request(api.ScrubRequest{}, at(-day))
	if second.newest() != first.newest() || second.Revision <= first.Revision {
		t.Errorf("after a paused one: %+v", second)
	}
	for range 2 * jobsMax {
		second = second.control(api.JobVerbRequest{Verb: events.JobCancel}, at(0)).request(api.ScrubRequest{}, at(0))
	}
	if len(second.Jobs) != jobsMax || second.newest().Number != 2+2*jobsMax {
		t.Errorf("after many: %+v", second.Jobs)
	}
}

func TestFollowUpRereadsOnlyIfSomethingIsLeft(t *testing.T) {
	for counts, same := range map[api.ScrubCounts]bool{{RepairedBlocks: 1}: true, {DamagedBlocks: 1}: false, {UnprovenBlocks: 1}: false, {DifferingBlocks: 1}: false} {
		h := history{}.begin(jobRecord{}, at(0)).end(events.JobCompleted, "", &api.ScrubResult{ScrubCounts: counts}, at(day))
		if next := h.begin(h.followUp(), at(2*day)); (next.newest().Round == h.newest().Round) != same {
			t.Errorf("%+v: %+v", counts, next.Jobs)
		}
	}
}
