package events

import (
	"strings"
	"testing"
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
