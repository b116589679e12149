package overview

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func hinderedAtWest(directory string, state api.ReplicaState, kind api.HindranceKind) Row {
	row := primaryWith(directory, api.Replica{Site: "west", State: state})
	row.Hindrances = []api.KnownHindrance{{Site: "west", Age: 2, Kind: kind, Bandwidth: 1 << 20}}
	return row
}

// causesAtEast returns the causes of a site whose pool vms is named dr at west.
func causesAtEast(rows ...Row) []Cause {
	m := Map{
		Site:  api.Site{Name: "east", Instances: []api.Instance{{}}},
		Pools: []api.Pool{{Pool: "vms", Directories: len(rows)}},
		Peers: []PoolPeer{{Pool: "vms", Site: "west", RemotePool: "dr"}},
	}
	s := Survey{Map: m, Rows: rows}
	return s.Causes(SharedWarnings(rows, m, api.Contacts{}, s.At))
}

func TestHindranceHasItsCommandAtItsSite(t *testing.T) {
	for _, c := range []struct {
		state     api.ReplicaState
		kind      api.HindranceKind
		condition condition.Name
		command   string
	}{
		{api.ReplicaSilent, api.HindrancePaused, condition.ReplicaLagging, "mirror resume dr/db"},
		{api.ReplicaDisconnected, api.HindrancePaused, condition.ReplicaDisconnected, "mirror resume dr/db"},
		{api.ReplicaSilent, api.HindranceMirroringOff, condition.ReplicaStalled, "mirror enable dr"},
		{api.ReplicaLagging, api.HindranceDiskFull, condition.ReplicaLagging, "df"},
		{api.ReplicaLagging, api.HindranceRetentionFull, condition.RetentionStalled, "mirror retained dr/db"},
		{api.ReplicaSilent, api.HindranceNoQuorum, condition.ReplicaStalled, "status"},
		{api.ReplicaSilent, api.HindranceDiverged, condition.ReplicaStalled, "status"},
		{api.ReplicaSilent, api.HindranceError, condition.ReplicaStalled, "status"},
		{api.ReplicaSilent, api.HindranceUnhosted, condition.ReplicaStalled, "status"},
		{api.ReplicaSilent, api.HindranceUnexplained, condition.ReplicaUnheard, "mirror status dr"},
		{api.ReplicaSilent, "of a later release", condition.ReplicaStalled, "status"},
		{api.ReplicaDisconnected, api.HindranceQueued, condition.CopySyncing, "mirror status dr/db"},
		{api.ReplicaSyncing, api.HindranceResync, condition.CopySyncing, "mirror status dr/db"},
		{api.ReplicaLagging, api.HindranceCapped, condition.ReplicaLagging, "mirror peer set dr east --bandwidth 2MiB"},
		{api.ReplicaLagging, api.HindranceLimited, condition.ReplicaLagging, "mirror set --bandwidth 2MiB dr/db"},
		{api.ReplicaLagging, api.HindranceDelayed, condition.ReplicaLagging, "mirror status dr/db"},
	} {
		got := causesAtEast(hinderedAtWest("vms/db", c.state, c.kind))
		if len(got) != 1 {
			t.Fatalf("%s: %+v", c.kind, got)
		}
		steps := got[0].Remedy.Steps
		if got[0].Condition != c.condition || len(steps) != 1 || steps[0].At.Site != "west" || strings.Join(steps[0].Words, " ") != c.command {
			t.Errorf("%s: %s, with %s", c.kind, got[0].Condition, got[0].Command)
		}
		if m := got[0].Message.String(); !strings.Contains(m, "vms/db") || !strings.HasSuffix(m, "(reported 2s ago)") || strings.Contains(m, "%!") {
			t.Errorf("%s: %s", c.kind, m)
		}
	}
}

func TestHindranceWithinTheTargetIsNoProblem(t *testing.T) {
	if got := causesAtEast(hinderedAtWest("vms/db", api.ReplicaFollowing, api.HindranceCapped)); len(got) > 0 {
		t.Errorf("%+v", got)
	}
}

func TestOneHindranceHidesNoOther(t *testing.T) {
	got := causesAtEast(
		hinderedAtWest("vms/a", api.ReplicaSilent, api.HindranceError),
		hinderedAtWest("vms/b", api.ReplicaSilent, api.HindrancePaused),
		hinderedAtWest("vms/c", api.ReplicaLagging, api.HindranceCapped))
	if len(got) != 3 || got[1].Warnings[0].Reason == got[2].Warnings[0].Reason {
		t.Fatalf("%+v", got)
	}
	for i, want := range []string{"vms/a", "vms/b", "vms/c"} {
		if names := strings.Join(got[i].Directories, " "); names != want {
			t.Errorf("%s concerns %s", got[i].Message, names)
		}
	}
}

func TestOneCommandResumesAPool(t *testing.T) {
	var rows []Row
	for i := range 20 {
		rows = append(rows, hinderedAtWest(fmt.Sprint("vms/d", i), api.ReplicaSilent, api.HindrancePaused))
	}
	if got := causesAtEast(rows...); len(got) != 1 || !strings.HasSuffix(got[0].Command.String(), " mirror resume dr/...") {
		t.Errorf("%+v", got)
	}
}

func TestPausedSiteResumesItsReplicas(t *testing.T) {
	s := Survey{Map: Map{Pools: []api.Pool{{Pool: "vms", Directories: 6}}}}
	var warnings []Warning
	for i := range 6 {
		d := api.Directory{Name: fmt.Sprint("vms/d", i), Pool: "vms", Role: events.Slave, State: Mapped, Paused: i < 4}
		s.Map.Directories = append(s.Map.Directories, d)
		if d.Paused {
			row := RowOf(d, &api.Status{Role: events.Slave, State: Stopped, Lag: api.Lag{Seconds: 11}, Hindrance: &api.Hindrance{Kind: api.HindrancePaused}})
			s.Rows = append(s.Rows, row)
			warnings = append(warnings, row.Warnings()...)
		}
	}
	if got := s.Causes(warnings); len(got) != 1 || got[0].Command.String() != "tidemark mirror resume vms/..." {
		t.Errorf("%+v", got)
	}
}
