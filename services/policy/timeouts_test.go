package policy

import (
	"fmt"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/services/policy/internal/state"
)

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	to := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log}).controller.timeouts
	const want = "{Role:30s Quorum:10s FirstRound:10s Events:1m0s Consent:15s Settle:5s Election:5s CatchUp:5s Request:2s Holder:10s " +
		"ClusterStatus:3s Arrival:2s Dial:5s Join:10s NewToken:6s Visit:15s ReturnVisit:8s ContactLost:5s Hello:1m0s List:15s " +
		"Survey:20s Compact:5s}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the service runs with\n%s, want\n%s", got, want)
	}
	if to.Consent >= state.ProposalTimeout {
		t.Error("a proposal must block other sites for as long as it can be carried out")
	}
	if to.Dial >= to.ReturnVisit || to.Dial+to.ReturnVisit >= to.Visit {
		t.Error("a greeting must outlast its connection and the greeting in return")
	}
}
