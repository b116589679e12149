package journal

import (
	"testing"
	"time"

	"tidemark/internal/proto/api"
)

func TestCurrentHindrance(t *testing.T) {
	t.Parallel()
	now := time.Now()
	ago := func(kind api.HindranceKind, seconds time.Duration) datedHindrance {
		return datedHindrance{api.Hindrance{Kind: kind}, now.Add(-seconds * time.Second)}
	}
	for name, c := range map[string]struct {
		known  siteHindrance
		silent time.Duration
		want   api.HindranceKind
	}{
		"the replica knows best":         {siteHindrance{told: ago(api.HindrancePaused, 2), found: ago(api.HindranceUnexplained, 1)}, time.Minute, api.HindrancePaused},
		"a paused site has died":         {siteHindrance{told: ago(api.HindrancePaused, 13), found: ago(api.HindranceUnexplained, 11)}, time.Minute, ""},
		"a paused replayer has died":     {siteHindrance{told: ago(api.HindrancePaused, 13), found: ago(api.HindranceUnhosted, 1)}, time.Minute, api.HindranceUnhosted},
		"the site gives no reason":       {siteHindrance{found: ago(api.HindranceUnexplained, 1)}, 8 * time.Second, api.HindranceUnexplained},
		"it answered before its silence": {siteHindrance{found: ago(api.HindranceUnexplained, 7)}, 8 * time.Second, ""},
		"it has not answered for long":   {siteHindrance{found: ago(api.HindranceUnexplained, 20)}, time.Minute, ""},
	} {
		if got, known := c.known.current(now.Add(-c.silent), now); known != (c.want != "") || (known && got.Kind != c.want) {
			t.Errorf("%s: %q, %v", name, got.Kind, known)
		}
	}
}
