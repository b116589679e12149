package attach

import (
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestWhatAnOwnerWithholdsWithoutALease(t *testing.T) {
	t.Parallel()
	diverged := fault.New(fault.SplitBrain, "diverged")
	for name, c := range map[string]struct {
		req      api.AttachRequest
		err      error
		withheld bool
	}{
		"an attach":             {},
		"a probe among sites":   {req: api.AttachRequest{Probe: true}},
		"a probe among nodes":   {req: api.AttachRequest{Probe: true, NeedsLease: true}, withheld: true},
		"a successor's history": {err: diverged, withheld: true},
	} {
		if without, with := mayBeReplaced(c.req, c.err, false), mayBeReplaced(c.req, c.err, true); without != c.withheld || with {
			t.Errorf("%s: withheld without a lease: %v, and with one: %v", name, without, with)
		}
	}
}
