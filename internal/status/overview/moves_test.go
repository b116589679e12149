package overview

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// evenOnes are every other directory of [twenty], which no tree selects.
const evenOnes = "vms/prod/0,vms/prod/2,vms/prod/4,vms/prod/6,vms/prod/8,vms/test/10,vms/test/12,vms/test/14,vms/test/16,vms/test/18"

func TestSurvivorKeepsItsOwnDirectories(t *testing.T) {
	const want = "--only-at west failback vms --only " + evenOnes
	silent := []api.Replica{{Site: "west", State: api.ReplicaSilent}}
	for _, ofOwn := range [][]api.Replica{silent, nil} {
		away := twenty(func(i int, s *api.Status) {
			s.Mirrored, s.Replicas = true, ofOwn
			if i%2 == 0 {
				s.Replicas, s.Replaces = silent, &api.Replacement{Site: "west", By: "east"}
			}
		})
		wantCommands(t, away, want)
		if all := fmt.Sprint(away.Warnings()); !strings.Contains(all, want) {
			t.Errorf("the warnings lack the command: %s", all)
		}
	}
	wantCommands(t, twenty(func(i int, s *api.Status) {
		s.Mirrored = true
		if i%2 == 0 {
			s.Replaces = &api.Replacement{Site: "west", By: "east", Sides: &api.Split{}}
		}
	}), want)
}

func TestReturnedSiteFetchesOnlyWhatFailedOver(t *testing.T) {
	s := twenty(func(i int, s *api.Status) {
		if i%2 == 0 {
			s.State, s.Replaced = Replaced, &api.Replacement{Site: "east", By: "west"}
		} else {
			s.Role, s.State, s.Primary = events.Slave, Replaying, "west"
		}
	})
	wantCommands(t, s, "failback vms --only "+evenOnes)
	s.Map.Directories = nil // as in a brief survey
	wantCommands(t, s, "failback vms --only "+evenOnes)
}

func TestReturnedSiteNamesItsGuestsAlthoughItKnowsNoOthers(t *testing.T) {
	s := twenty(func(_ int, s *api.Status) {
		s.State, s.Replaced = Replaced, &api.Replacement{Site: "east", By: "west"}
		s.Guest.Domain = "guest"
	})
	s.Rows, s.Map.Directories, s.Map.Pools[0].Directories = s.Rows[9:11], s.Map.Directories[9:11], 2
	wantCommands(t, s, "failback vms --only vms/prod/9,vms/test/10")
}

func TestTakeOverOfManyIsOneCommand(t *testing.T) {
	s := twenty(func(i int, s *api.Status) {
		s.Role, s.State, s.Primary = events.Slave, Replaying, "north"
		if i%2 == 0 {
			s.State, s.Primary, s.Outage = Stalled, "west", &api.Outage{Site: "west"}
		}
	})
	wantCommands(t, s, "failover vms --force --dry-run --only "+evenOnes)
	if all := fmt.Sprint(s.Warnings()); !strings.Contains(all, "failover --force vms --only "+evenOnes) {
		t.Errorf("the warnings lack the command: %s", all)
	}
}
