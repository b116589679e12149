package cli

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// jobAnswer is a host's reply to a request to wait for a job.
type jobAnswer struct {
	job api.Job
	err error
}

// A real host cannot be made to give these answers one after the other without timing.
func TestWaitingForAJob(t *testing.T) {
	t.Parallel()
	site := sitetest.Start(t, "east")
	job := func(state events.JobState, ending events.JobEnding, failure string) jobAnswer {
		j := api.Job{ID: "1.1", Name: "vms/a/disk", Type: events.JobFlatten, State: state, Ending: ending, Error: prose.Plain(failure)}
		if failure != "" {
			j.Code = fault.NoSpace
		}
		return jobAnswer{job: j}
	}
	completed := job(events.JobIsConcluded, events.JobCompleted, "")
	for name, c := range map[string]struct {
		answers []jobAnswer // after the last one the command is interrupted
		code    fault.Code
		message string
	}{
		"ready":     {[]jobAnswer{job(events.JobIsReady, "", "")}, "", ""},
		"paused":    {[]jobAnswer{job(events.JobIsPaused, "", ""), job(events.JobIsPaused, "", ""), completed}, "", ""},
		"reopened":  {[]jobAnswer{{err: context.Canceled}, {err: fault.New(fault.NotReady, "opening")}, completed}, "", ""},
		"troubled":  {[]jobAnswer{job(events.JobIsPaused, "", "no room")}, fault.NoSpace, "`tidemark job resume vms/a/disk`"},
		"failed":    {[]jobAnswer{job(events.JobIsConcluded, events.JobFailed, "no room")}, fault.NoSpace, "has failed: no room"},
		"cancelled": {[]jobAnswer{job(events.JobIsConcluded, events.JobCancelled, "")}, fault.Internal, "was cancelled"},
		"forgotten": {[]jobAnswer{{err: fault.New(fault.NotFound, "no job")}}, fault.NotFound, "no job"},
		"left":      {nil, fault.Internal, "interrupted; job flatten of vms/a/disk goes on"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			d := api.Directory{ID: events.DirectoryID(name), Name: "vms/a"}
			var asked atomic.Int32
			stop, err := rpc.Serve(t.Context(), site.Bus.Conn(), site.Log, api.JobWait.Handle(d.ID,
				func(serving context.Context, _ api.JobRequest) (api.Job, error) {
					if n := int(asked.Add(1)); n <= len(c.answers) {
						return c.answers[n-1].job, c.answers[n-1].err
					}
					interrupt()
					<-serving.Done()
					return api.Job{}, serving.Err()
				}))
			if err != nil {
				t.Fatal(err)
			}
			defer stop()
			client := admin.New(admin.Config{URL: site.Server.URL(), Timeouts: program.DefaultTimeouts()})
			defer client.Close()
			_, err = awaitSuccess(ctx, &cli{timeout: testTimeout, NoProgress: true}, client, d, job(events.JobIsRunning, "", "").job)
			if fault.CodeOf(err) != c.code || err != nil && !strings.Contains(err.Error(), c.message) {
				t.Errorf("%v (%s), want %q (%s)", err, fault.CodeOf(err), c.message, c.code)
			}
		})
	}
}
