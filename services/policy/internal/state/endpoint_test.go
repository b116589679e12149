package state

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestEndpointWhileNodesGainTheAuthority(t *testing.T) {
	state := NewState()
	start := func(node, url, authority string) api.Endpoint {
		state.Evolve(1, &events.InstanceAdded{Node: node, Service: events.ServiceJournal, Incarnation: url, URL: url, Authority: authority})
		return api.Endpoint{URL: url, Auth: authority != "", Authority: authority}
	}
	demand := func(node string, own, want api.Endpoint) {
		t.Helper()
		if got := state.Endpoint(node, own, 1); got != want {
			t.Errorf("at %s: %+v, want %+v", node, got, want)
		}
	}
	start("a", "nats://a:1", "")
	b := start("b", "nats://b:1", "")
	demand("b", b, api.Endpoint{URL: "nats://a:1,nats://b:1"})
	a := start("a", "tls://a:1", "PEM")
	demand("a", a, a)
	demand("b", b, a)
	start("b", "tls://b:1", "") // with a certificate of the operator's
	demand("a", a, api.Endpoint{URL: "tls://a:1,tls://b:1", Auth: true, Authority: "PEM"})
}
