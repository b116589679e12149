package e2e_test

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// `job pause`, `resume` and `limit` change what `mirror pause`, `resume` and `set` change.
func TestResyncTakesTheVerbsOfJobs(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	east.createImage("vms/a/disk", "4MiB")
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	west.must("mirror", "pause", "vms/a")
	east.put("vms/a/disk", 0, bytes.Repeat([]byte("tidemark"), 1<<19))
	west.must("mirror", "resync", "vms/a")
	job := func(args ...string) (j api.Job) {
		r := west.run(append([]string{"--output", "json", "job"}, args...)...)
		_ = json.Unmarshal([]byte(r.stdout), &j) // a refusal leaves it empty
		return j
	}
	await := func(state events.JobState) {
		awaitEvery(t, 50*time.Millisecond, waitTimeout, "the resync is "+string(state), func() error {
			j := job("info", "vms/a")
			return unless(j.Type == events.JobResync && j.State == state, "%+v", j)
		})
	}
	await(events.JobIsPaused)
	if j := job("limit", "vms/a", "64KiB"); j.Bandwidth != 64<<10 {
		t.Errorf("limit: %+v", j)
	}
	west.must("job", "resume", "vms/a")
	await(events.JobIsRunning)
	if j := job("pause", "vms/a"); j.State != events.JobIsPaused {
		t.Errorf("pause: %+v", j)
	}
	if r := west.run("job", "pause", "vms/a"); r.code == 0 {
		t.Errorf("a second pause: %v", r)
	}
	if j := job("cancel", "vms/a"); j.Ending != events.JobCancelled {
		t.Errorf("cancel: %+v", j)
	}
	west.must("mirror", "resume", "vms/a")
	west.must("mirror", "set", "--limit", "0", "vms/a")
	awaitLevel(t, east, west, "vms/a")
}
