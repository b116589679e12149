package detour

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOldFailureCountsOnlyForASilentServer(t *testing.T) {
	for _, c := range []struct {
		took, ago time.Duration // of the failure
		waits     bool
	}{
		{0, 2 * resultTimeout, true},
		{probeTimeout, 2 * resultTimeout, false},
		{probeTimeout, 2 * silenceTimeout, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var m memo
			began := time.Now()
			m.get(t.Context(), func() bool {
				<-time.After(c.took)
				return false
			})
			<-time.After(time.Until(began.Add(c.took + c.ago)))
			if got := m.get(t.Context(), func() bool { return true }); got != c.waits {
				t.Errorf("%+v: the new result is used: %v", c, got)
			}
		})
	}
}
