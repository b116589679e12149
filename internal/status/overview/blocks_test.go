package overview

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func TestDamageOfAStandbyNeedsAttention(t *testing.T) {
	d := api.Directory{ID: "d", Name: "vms/a", State: Mapped}
	reports := Reports{Statuses: map[events.DirectoryID]api.ReportedStatus{"d": {Status: api.Status{Node: "n1", Role: events.Master, State: "ready"}}}}
	reports.addStandbys(api.Report{Node: "n3", Standbys: map[events.DirectoryID]api.BadBlocks{"d": {RepairedBlocks: 2}}})
	if row := reports.Rows([]api.Directory{d})[0]; !row.Healthy() || row.RepairedInAll() != 2 {
		t.Errorf("after %d repairs: %+v", row.RepairedInAll(), row.Warnings())
	}
	reports.addStandbys(api.Report{Node: "n2", Standbys: map[events.DirectoryID]api.BadBlocks{"d": {
		Unrepaired: "node n1: it does not answer", DiskFailing: "its disk keeps failing",
		Unreadable: []api.Unreadable{
			{Image: "a", Offset: 4096, Length: 4096, Cause: "rot", Snapshots: []string{"a@s1", "a@s2"}, Clones: []string{"b"}},
			{Image: "a", Offset: 1 << 20, Length: 4096},
			{Image: "c", Length: 8192, Cause: "rot", NotInImage: true, Snapshots: []string{"c@old"}},
		},
	}}})
	warnings := reports.Rows([]api.Directory{d})[0].Warnings()
	want := []struct {
		condition   condition.Name
		message, do string
	}{
		{condition.ImageUnreadable, "in its copy at node n2, image a cannot be read at 4096 (4KiB), nor in snapshots a@s1, a@s2 and clones b, one of 2 places: rot; " +
			"not repaired: node n1: it does not answer", "overwrite the whole range, for example from a backup, and remove the snapshots"},
		{condition.ImageUnreadable, "image c cannot be read at 0 (8KiB) in snapshots c@old: rot", "if no copy has the blocks: remove the snapshots"},
		{condition.CopyFaulty, "its copy at node n2 stays in use, but its disk keeps failing", "replace the disk of node n2"},
	}
	if len(warnings) != len(want) {
		t.Fatalf("%+v", warnings)
	}
	for i, w := range want {
		if got := warnings[i]; got.Condition != w.condition || !strings.Contains(got.Message.String(), w.message) || !strings.Contains(got.Do.String(), w.do) {
			t.Errorf("got %+v, want %+v", got, w)
		}
	}
	if reports.Statuses = nil; reports.covers(api.Summary{}) {
		t.Error("a brief status omits the directory")
	}
}
