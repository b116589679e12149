package state

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/auth/keys"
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
