package replayer

import (
	"fmt"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	to := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log}).deps.Timeouts
	const want = "{Stall:10s Slow:10s Verify:1m0s Reseat:1m0s Vacant:1m0s Crowded:10s Request:5s Fetch:20s VerifyRequest:30s Confirm:1s " +
		"SourceSilence:3s Handover:5s OtherPeers:1s OwnerRequest:2s Discard:3s Export:10s Close:1s SourceSearch:5s " +
		"ReopenBackoff:5s StuckBackoff:10s Drain:10s Level:10s}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the service runs with\n%s, want\n%s", got, want)
	}
	if to.Stall <= 2*to.SourceSilence {
		t.Error("one reconnection must raise no alarm")
	}
}
