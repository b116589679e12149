package job

import (
	"testing"

	"tidemark/events"
)

func TestPreferredJob(t *testing.T) {
	var (
		verified  = row{ID: "verified", Type: events.JobVerify, State: events.JobIsConcluded}
		verifying = row{ID: "verifying", Type: events.JobVerify, State: events.JobIsRunning}
		scrubbed  = row{ID: "scrubbed", Type: events.JobScrub, State: events.JobIsConcluded}
		automatic = row{ID: "automatic", Type: events.JobScrub, State: events.JobIsRunning, Automatic: true}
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
