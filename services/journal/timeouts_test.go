package journal

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/store/applier"
)

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	to := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log}).deps.Timeouts
	const want = "{Full:30s Append:30s Drain:30s FrontClose:10s Quorum:15s Release:10s LagGrace:10s ReplicaSilence:7s " +
		"SiteAway:4s CloneSilence:30s TrashRead:30s ClientAway:5s Election:5s StaleLeader:5s ReleaseFaulty:1s " +
		"DiskCheck:1s Announce:2s CloseNotice:1s Acquire:10s Resume:30s Accept:2s RepairDial:5s PeerRequest:5s}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the service runs with\n%s, want\n%s", got, want)
	}
	if to.LagGrace >= to.Full || to.LagGrace < 2*applier.CheckpointAge {
		t.Error("a lagging follower must get two checkpoints, and be disconnected before writers are refused")
	}
	if to.Quorum <= to.Election+events.LeaseWait {
		t.Error("writers must outlast an election and a take-over")
	}
}
