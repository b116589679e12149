package job

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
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

func TestJobsEndWithTheOpening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorded := make(chan api.Job, 8)
		r := NewRunner(events.DirectoryName{}, func(j api.Job) { recorded <- j })
		table := Table{Sources: []Source{NewRunner(events.DirectoryName{}, nil), r}}
		start := func(image string) (*Run, error) {
			return r.Start(api.Job{ID: image, Image: image, Bandwidth: 1}, Rule{}, func(ctx, _ context.Context, run *Run) error {
				return run.Meter.Admit(ctx, 100)
			})
		}
		send := func(image string, verb events.JobVerb, want events.JobState) {
			t.Helper()
			_, err := table.control(t.Context(), api.JobVerbRequest{Image: image, Verb: verb})
			synctest.Wait()
			if j, _ := table.Wait(t.Context(), api.JobRequest{ID: image}, func(rpc.Progress) {}); err != nil || j.State != want {
				t.Errorf("after %s: %+v, %v", verb, j, err)
			}
		}
		r.Recover([]api.Job{{ID: "left"}})
		detach := r.Attach(t.Context())
		start("done")
		start("cancelled")
		start("closed")
		send("done", events.JobPause, events.JobIsPaused)
		send("done", events.JobLimit, events.JobIsPaused)
		send("done", events.JobResume, events.JobIsConcluded)
		send("cancelled", events.JobCancel, events.JobIsConcluded)
		detach()
		if _, err := start("late"); fault.CodeOf(err) != fault.NotReady {
			t.Errorf("without an opening: %v", err)
		}
		close(recorded)
		got := map[string]events.JobEnding{}
		for j := range recorded {
			got[j.ID] = j.Ending
		}
		want := map[string]events.JobEnding{"left": events.JobFailed, "done": events.JobCompleted, "cancelled": events.JobCancelled, "closed": events.JobFailed}
		if !maps.Equal(got, want) {
			t.Errorf("recorded: %v", got)
		}
	})
}
