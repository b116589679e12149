package overview

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/status/condition"
)

func TestSiteIsNotItsOwnSuccessor(t *testing.T) {
	row := Row{Mapping: Mapped, Directory: "vms/db", Role: events.Slave, Primary: "east", Successor: &events.Successor{Site: "west", Replaced: true}}
	for site, names := range map[string]bool{"west": false, "north": true} {
		s := Survey{Rows: []Row{row}}
		s.Map.Site.Name = site
		w, found := lists.Find(s.Warnings(), func(w Warning) bool { return w.Condition == condition.ReplicaStalled })
		if !found || strings.Contains(w.Message.String(), "west") != names {
			t.Errorf("at %s: %+v", site, w)
		}
	}
}
