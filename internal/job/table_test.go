package job

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestPreferredJob(t *testing.T) {
	var (
		verified  = row{Job: api.Job{ID: "verified", Type: events.JobVerify, State: events.JobIsConcluded}}
		verifying = row{Job: api.Job{ID: "verifying", Type: events.JobVerify, State: events.JobIsRunning}}
		scrubbed  = row{Job: api.Job{ID: "scrubbed", Type: events.JobScrub, State: events.JobIsConcluded}}
		automatic = row{Job: api.Job{ID: "automatic", Type: events.JobScrub, State: events.JobIsRunning, Automatic: true}}
	)
	for want, all := range map[string][]row{
		"verifying": {verifying, scrubbed, automatic},
		"verified":  {verified, automatic},
		"scrubbed":  {verified, scrubbed},
		"automatic": {scrubbed, automatic},
	} {
		if got := preferredJob(all).ID; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
