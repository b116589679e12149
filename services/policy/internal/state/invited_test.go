package state

import (
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
)

func TestInvitedKeysAreFolded(t *testing.T) {
	key, err := keys.New()
	if err != nil {
		t.Fatal(err)
	}
	s := NewState()
	s.Evolve(1, &events.KeyInvited{Name: "hv1", Role: "gateway", Key: key.Public(), At: 5})
	if all := s.Invited.List(); len(all) != 1 || all[0].Name != "hv1" || all[0].Since != 5 {
		t.Errorf("after the invitation: %+v", all)
	}
	s.Evolve(2, &events.KeyRevoked{Name: "hv1", Key: key.Public()})
	if all := s.Invited.List(); len(all) != 0 {
		t.Errorf("after the revocation: %+v", all)
	}
}

func TestInvitationWaitsForAllNodesToBeUpgraded(t *testing.T) {
	s := NewState()
	current := events.Traits{Seats: true, Soft: true, FailureTimeout: events.FailureTimeout(time.Second)}
	s.Evolve(1, &events.InstanceAdded{Node: "n1", Service: events.ServiceJournal, Traits: current})
	s.Evolve(2, &events.InstanceAdded{Node: "n2", Service: events.ServiceJournal, Seats: true, Soft: true})
	if err := s.CheckInvitationSupport(); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "node n2") {
		t.Errorf("with a node of release 0.2.0: %v", err)
	}
	s.Evolve(3, &events.InstanceAdded{Node: "n2", Service: events.ServiceJournal, Incarnation: "next", Traits: current})
	if err := s.CheckInvitationSupport(); err != nil {
		t.Error(err)
	}
}
