package command

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/services/policy/internal/state"
)

func TestNoEndedReplicaIsFreedBesideAnOlderNode(t *testing.T) {
	s, name := state.NewState(), events.DirectoryName{Pool: "p", Path: "/a"}
	s.Evolve(1, &events.PoolCreated{Pool: "p"})
	s.Evolve(1, &events.DirectoryTracked{Directory: "d", Pool: "p", Path: "/a", History: "h"})
	s.Evolve(2, &events.DirectoryConfigured{Directory: "d", Ended: &events.DirectoryEnd{Site: "east"}})
	d, err := findEndedIfSupported(s, name)
	if err != nil || s.EndForRemoval(d) == nil {
		t.Fatalf("without an older node: %v", err)
	}
	s.Evolve(1, &events.InstanceAdded{Node: "old", Service: events.ServiceReplayer})
	if _, err := findEndedIfSupported(s, name); fault.CodeOf(err) != fault.VersionMismatch || s.EndForRemoval(d) != nil {
		t.Errorf("with an older node: %v, and the end %v", err, s.EndForRemoval(d))
	}
}
