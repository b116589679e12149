package admin

import (
	"slices"
	"testing"

	"tidemark/internal/proto/api"
)

func TestDemotionNamesNoGatewayThatIsAway(t *testing.T) {
	here, unlisted, direct := api.Session{Client: "hv1", Gateway: true}, api.Session{Client: "hv3", Gateway: true}, api.Session{Client: "hv2"}
	got := withoutAbsent([]api.Session{here, {Client: "hv2", Gateway: true}, unlisted, direct},
		[]api.KnownClient{{Name: "hv1"}, {Name: "hv1", SecondsAway: 9}, {Name: "hv2", SecondsAway: 0.5}})
	if !slices.Equal(got, []api.Session{here, unlisted, direct}) {
		t.Errorf("%+v", got)
	}
}
