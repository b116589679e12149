package overview

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestEndedReplicaDoesNotSplitAFailover(t *testing.T) {
	s := twenty(func(_ int, s *api.Status) {
		s.Role, s.State, s.Primary, s.Outage = events.Slave, Stalled, "west", &api.Outage{Site: "west"}
	})
	d := &s.Map.Directories[0]
	d.Ended = &events.DirectoryEnd{Site: "west", Kept: true}
	s.Rows[0] = RowOf(*d, &api.Status{Role: events.Slave, State: Stopped})
	if got := s.Rows[0].ShownState(); got != "ended" {
		t.Errorf("it is %s while only the map has its end", got)
	}
	wantCommands(t, s, "failover vms --force --dry-run")
}

func TestNamesakeAdviceNamesWhatItLeavesOut(t *testing.T) {
	s := twenty(func(int, *api.Status) {})
	if do := s.Map.namesakeHint("west", s.Rows[:namesShown+1]); !strings.Contains(do, s.Rows[namesShown].Directory) {
		t.Error(do)
	}
}
