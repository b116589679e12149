package policy

import (
	"testing"
	"time"
)

func TestOneStalledListingDoesNotDelayTheNextPoll(t *testing.T) {
	t.Parallel()
	const stall = 15 * time.Second
	slow := pollResult{took: stall}
	if delay := slow.nextDelay(treePollIdle, time.Millisecond); delay != treePollIdle {
		t.Errorf("after one slow listing the delay is %s, want %s", delay, treePollIdle)
	}
	if delay := slow.nextDelay(treePollIdle, stall); delay != treePollFactor*stall {
		t.Errorf("after two slow listings the delay is %s, want %s", delay, treePollFactor*stall)
	}
}
