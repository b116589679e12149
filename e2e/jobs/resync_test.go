package jobs_test

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// `job pause`, `resume` and `limit` change what `mirror pause`, `resume` and `set` change.
func TestResyncTakesTheVerbsOfJobs(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/a/disk", "4MiB")
	west.Must("mirror", "add", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	west.Must("mirror", "pause", "vms/a")
	east.Put("vms/a/disk", 0, bytes.Repeat([]byte("tidemark"), 1<<19))
	west.Must("mirror", "resync", "vms/a")
	job := func(args ...string) (j api.Job) {
		r := west.Run(append([]string{"--output", "json", "job"}, args...)...)
		_ = json.Unmarshal([]byte(r.Stdout), &j) // a refusal leaves it empty
		return j
	}
	await := func(state events.JobState) {
		harness.AwaitEvery(t, 50*time.Millisecond, harness.WaitTimeout, "the resync is "+string(state), func() error {
			j := job("info", "vms/a")
			return harness.Unless(j.Type == events.JobResync && j.State == state, "%+v", j)
		})
	}
	await(events.JobIsPaused)
	if j := job("limit", "vms/a", "64KiB"); j.Bandwidth != 64<<10 {
		t.Errorf("limit: %+v", j)
	}
	west.Must("job", "resume", "vms/a")
	await(events.JobIsRunning)
	if j := job("pause", "vms/a"); j.State != events.JobIsPaused {
		t.Errorf("pause: %+v", j)
	}
	if r := west.Run("job", "pause", "vms/a"); r.Code == 0 {
		t.Errorf("a second pause: %v", r)
	}
	if j := job("cancel", "vms/a"); j.Ending != events.JobCancelled {
		t.Errorf("cancel: %+v", j)
	}
	west.Must("mirror", "resume", "vms/a")
	west.Must("mirror", "set", "--limit", "0", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
}
