package backup

import (
	"maps"
	"testing"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
)

func TestWhyOmitted(t *testing.T) {
	got := whyOmitted([]string{"swap", "bad", "new"}, []store.ImageInfo{
		{Name: "disk"}, {Name: "new"}, {Name: "swap", Features: []string{"local"}}, {Name: "bad", Quarantine: &store.Quarantine{}},
	})
	if !maps.Equal(got, map[string]string{"swap": api.OmittedLocal, "bad": api.OmittedQuarantined, "new": api.OmittedAbsent}) {
		t.Error(got)
	}
}

func TestAdviceForThePrimaryDoesNotAddressTheReplica(t *testing.T) {
	advice := new(Runner).noSnapshotError()
	if got := hints.Redirect(prose.Of(advice), func(hints.Step) string { return "--context replica" }); got != advice.Error() {
		t.Error(got)
	}
}
