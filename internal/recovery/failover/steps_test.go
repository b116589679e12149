package failover

import (
	"strings"
	"testing"
)

// The move has no clients, so a request would panic.
func TestForbiddenStepSendsNothing(t *testing.T) {
	for want, c := range map[string]struct {
		goal Goal
		step Step
	}{
		"without --force":   {Goal{}, Force},
		"takes writes":      {Goal{}, Promote},
		"without --keep":    {Goal{Back: true, Keep: "west", site: "east"}, Overrule},
		"in a fail-over":    {Goal{}, Yield},
		"did not say so":    {Goal{Back: true, Discard: true}, Resync},
		"without --discard": {Goal{Back: true}, Resync},
	} {
		m, d := &Move{Goal: c.goal}, &task{pair: pairAt("/a", replica()), step: c.step, tight: true}
		taken, err := m.take(t.Context(), d)
		if d.record(taken, err); !d.failed() || err == nil || !strings.Contains(err.Error(), "broken invariant") || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: failed is %t after %v, want %q", c.step, d.failed(), err, want)
		}
	}
}
