package events

import (
	"strings"
	"testing"
	"time"
)

func TestWhichStateTakesWhichVerb(t *testing.T) {
	t.Parallel()
	const want = `
created: cancel pause limit
running: cancel pause limit
paused: cancel resume limit
ready: pivot cancel pause limit
standby: pivot cancel resume limit
finalizing: limit
aborting:
concluded:
of a later version:`
	var got strings.Builder
	for _, state := range append(JobStates(), "of a later version") {
		got.WriteString("\n" + string(state) + ":")
		for _, verb := range append(JobVerbs(), "dismiss", "") {
			if state.Takes(verb) {
				got.WriteString(" " + string(verb))
			}
		}
	}
	if got.String() != want {
		t.Errorf("the table is%s", got.String())
	}
}

func TestCopyJobsAreBounded(t *testing.T) {
	var f CopyJobsRecorded
	now := InstantOf(time.Now())
	for range 2 * CopyJobsMax {
		f.Begin(JobVerify, now)
		f.End(JobFailed, strings.Repeat("long ", 1000), now)
	}
	last := f.Jobs[len(f.Jobs)-1]
	if len(f.Jobs) != CopyJobsMax || last.Number != 2*CopyJobsMax || len(last.Error) > copyJobErrorMax {
		t.Errorf("%d are kept, the last is number %d with a reason of %d bytes", len(f.Jobs), last.Number, len(last.Error))
	}
	if before := f.Jobs[len(f.Jobs)-2]; before.Ended >= last.Created || last.Created >= last.Ended {
		t.Error("changes under a clock that stands still have the same time")
	}
	later := InstantOf(now.Time().Add(JobsKept + time.Hour))
	if n := len(f.Listed(later)); n != 0 {
		t.Errorf("%d are listed after their time", n)
	}
	f.Begin(JobResync, later)
	if got := f.Listed(InstantOf(later.Time().Add(2 * JobsKept))); len(f.Jobs) != 1 || len(got) != 1 || got[0].Number != last.Number+1 {
		t.Errorf("%d are kept, and listed are %+v", len(f.Jobs), got)
	}
}
