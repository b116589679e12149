package overview

import (
	"testing"

	"tidemark/internal/proto/api"
)

func TestSilentServerMayStillNotSync(t *testing.T) {
	t.Parallel()
	survey := func(kind api.NATSFaultKind) (s Survey) {
		for _, node := range []string{"n1", "n2"} {
			s.Reports.addNATSFaults(api.Report{Node: node, NATSFaults: []api.NATSFault{{Kind: kind, Of: "http://s3:8222", Cause: node}}})
		}
		return s
	}
	found := survey(api.ServerUnsynced).Reports.Warnings()
	if len(found) != 1 || !found[0].Rank.Critical() {
		t.Fatalf("one server that two nodes report: %+v", found)
	}
	if survey(api.ServerSilent).Covers(found[0]) || !(Survey{}).Covers(found[0]) {
		t.Error("the condition must end with an answer of the server, and only then")
	}
}
