package state

import (
	"testing"
	"time"

	"tidemark/events"
)

func TestSiteTellsTheAddressesOfAllNodes(t *testing.T) {
	state, at := NewState(), events.InstantOf(time.Unix(1e9, 0))
	demand := func(own string, after time.Duration, want string) {
		t.Helper()
		if got := state.SiteAddress(own, at+events.Instant(after)); got != want || CheckURL(got) != nil {
			t.Errorf("at %s after %s: %q (%v), want %q", own, after, got, CheckURL(got), want)
		}
	}
	demand("nats://b:1", 0, "nats://b:1")
	for node, url := range map[string]string{"a": "nats://a:1", "b": "nats://b:1", "c": "nats://c:1,nats://a:1", "d": "nats://127.0.0.1:1", "e": "nats://u:xxxxx@e:1"} {
		state.Evolve(1, &events.InstanceAdded{Node: node, Service: events.ServiceJournal, Incarnation: "1", Traits: events.Traits{URL: url}})
	}
	const all = "nats://a:1,nats://b:1,nats://c:1"
	demand("nats://a:1", 0, all)
	state.Evolve(2, &events.InstanceRemoved{Node: "c", Service: events.ServiceJournal, Incarnation: "1", At: at})
	demand("nats://b:1", time.Hour, all)
	demand("nats://b:1", addressRetention, "nats://a:1,nats://b:1")
	for _, bad := range []string{"nats://a:1,", "nats://a:1,nats://user:secret@b:1", "nats://a:1,http://b"} {
		if CheckURL(bad) == nil {
			t.Errorf("%q is taken", bad)
		}
	}
}
