package overview

import (
	"strings"
	"testing"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func TestClientsThatASiteRefusesShareAWarning(t *testing.T) {
	west, north := api.RefusedSite{URL: "tls://west:4222"}, api.RefusedSite{URL: "tls://north:4222", Certificate: true}
	var row Row
	row.RefusedClients = []api.KnownClient{{ID: 1, Name: "h1", RefusedSites: []api.RefusedSite{west, north}}, {ID: 2, Name: "h2", RefusedSites: []api.RefusedSite{west}}}
	var texts []string
	for _, w := range row.Warnings() {
		if w.Condition == condition.ClientRefused {
			texts = append(texts, w.Message.String())
		}
	}
	if len(texts) != 2 || !strings.Contains(texts[0], "north:4222, because they refuse its certificate") || strings.Contains(texts[0], "h2") ||
		!strings.Contains(texts[1], "west:4222, because it refuses their key") || !strings.Contains(texts[1], "(h1)") || !strings.Contains(texts[1], "(h2)") {
		t.Errorf("the warnings are %q", texts)
	}
}

func TestSiteThatClientsCannotReachIsReportedUnlessItsReplicaIs(t *testing.T) {
	for state, want := range map[api.ReplicaState]int{api.ReplicaFollowing: 1, api.ReplicaSilent: 0} {
		var row Row
		row.Replicas = []api.Replica{{Site: "west", State: state}}
		row.RefusedClients = []api.KnownClient{{ID: 1, RefusedSites: []api.RefusedSite{{URL: "tls://west:4222", Unreachable: true}}}}
		if got := row.refusedSiteWarnings(); len(got) != want || want > 0 && !strings.Contains(got[0].Message.String(), "they cannot reach it") {
			t.Errorf("with a replica that is %s: %+v", state, got)
		}
	}
}
