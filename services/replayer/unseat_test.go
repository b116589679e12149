package replayer

import (
	"testing"

	"tidemark/events"
)

// A copy that was given up while its node was dead is removed under a fenced epoch. That must not cost the node
// all else that it holds.
func TestRemovingAFencedCopyEndsNoIncarnation(t *testing.T) {
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.seat(events.Slave)
	n2.copyOf(n1)
	n2.unseat(false)
	seat := n2.assignment(events.Slave, true)
	if _, err := n1.at.Bus.Publish(t.Context(), events.StreamPositions, &events.PositionsFenced{Directory: n2.id, Node: "n2", Epoch: seat.Epoch}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := n2.follower.Release(n2.patiently(), &events.ReleaseRequested{Assignment: seat, Pool: "vms", Path: "/prod", Remove: true}); err != nil {
		t.Fatal(err)
	}
	n2.awaitClient(events.ClientRemoved)
	select {
	case <-n2.follower.Fenced():
		t.Error("the incarnation that removed the copy takes itself for dead")
	default:
	}
}
