package job

import (
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestLongJobStaysListedWhenItEnds(t *testing.T) {
	long := &Run{}
	jobs := []*Run{long}
	for i := range endedMax {
		jobs = append(jobs, &Run{job: api.Job{Ending: events.JobCompleted, Ended: events.Instant(1 + i)}})
	}
	if got := dropSurplus(slices.Clone(jobs)); !slices.Equal(got, jobs) {
		t.Errorf("%d of %d jobs stay while one runs", len(got), len(jobs))
	}
	long.job.Ending, long.job.Ended = events.JobCompleted, endedMax+1
	if got := dropSurplus(slices.Clone(jobs)); got[0] != long || !slices.Equal(got[1:], jobs[2:]) {
		t.Error("the job that has ended first is not the one that is dropped")
	}
}
