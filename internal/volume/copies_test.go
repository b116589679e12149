package volume

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestACreationWaitsOnlyForMastersThatCanCome(t *testing.T) {
	const healthy = api.MemberHealthy
	for name, c := range map[string]struct {
		states []api.MemberState
		nodes  int
		waits  bool
	}{
		"not placed":      {[]api.MemberState{healthy}, 3, true},
		"filling":         {[]api.MemberState{healthy, healthy, api.MemberAbsent}, 3, true},
		"complete":        {[]api.MemberState{healthy, healthy, healthy}, 5, false},
		"moving":          {[]api.MemberState{healthy, healthy, healthy, api.MemberPending}, 5, false},
		"a node is down":  {[]api.MemberState{healthy, healthy, api.MemberGone}, 2, false},
		"a copy has died": {[]api.MemberState{healthy, healthy, api.MemberFaulty}, 3, false},
	} {
		cluster := &api.Cluster{Masters: 3, Nodes: []api.Member{{Role: events.Slave, State: healthy}}}
		for _, state := range c.states {
			cluster.Nodes = append(cluster.Nodes, api.Member{Role: events.Master, State: state})
		}
		if got := countMasters(cluster).mayGrow(c.nodes); got != c.waits {
			t.Errorf("%s: %t", name, got)
		}
	}
}
