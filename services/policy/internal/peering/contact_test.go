package peering

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/timeouts"
)

// Contact is lost when tries have failed for a while, which is one failure, and comes back once.
func TestContactIsCounted(t *testing.T) {
	r := prometheus.NewRegistry()
	known := newContacts()
	r.MustRegister(known)
	peer, down, at := events.PeerAdded{Peer: "w", Site: "west"}, errors.New("refused"), time.Unix(1000, 0)
	for _, step := range []struct {
		after                time.Duration
		err                  error
		state                api.ContactState
		failures, recoveries uint64
		next                 time.Duration
	}{
		{0, down, api.ContactUnknown, 0, 0, time.Second}, // as while a new peer is being admitted
		{time.Second, nil, api.Reachable, 0, 0, time.Minute},
		{time.Minute, down, api.Reachable, 0, 0, time.Second},
		{timeouts.Default().ContactLost, down, api.Unreachable, 1, 0, 2 * time.Second},
		{time.Minute, down, api.Unreachable, 1, 0, 4 * time.Second},
		{time.Minute, nil, api.Reachable, 1, 1, time.Minute},
		{time.Minute, nil, api.Reachable, 1, 1, time.Minute},
	} {
		at = at.Add(step.after)
		c := known.update(peer, func(c *contact) {
			if next := c.recordAttempt(step.err, at, timeouts.Default()); next != step.next {
				t.Errorf("%+v: next after %s", step, next)
			}
		})
		if c.State != step.state || c.Failures != step.failures || c.Recoveries != step.recoveries || (c.Error == "") != (step.err == nil) {
			t.Errorf("%+v: %+v", step, c.Reach)
		}
	}
	found := map[string]float64{}
	families, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if strings.HasPrefix(f.GetName(), "tidemark_policy_peer_") {
			found[f.GetName()] = f.Metric[0].GetGauge().GetValue() + f.Metric[0].GetCounter().GetValue()
		}
	}
	if len(found) != 3 || found["tidemark_policy_peer_reachable"] != 1 || found["tidemark_policy_peer_failures_total"] != 1 {
		t.Errorf("metrics: %v", found)
	}
}

func TestWhatAnotherSiteSaysIsOneLine(t *testing.T) {
	if got := printable("a\x1b[31m\n\tb\xff " + strings.Repeat("ä", 400)); strings.ContainsAny(got, "\x1b\n\t") || len(got) > 510 || !strings.HasPrefix(got, "a [31m b") {
		t.Errorf("%q", got)
	}
}
