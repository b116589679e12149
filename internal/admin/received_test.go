package admin

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestReceivedUntil(t *testing.T) {
	t.Parallel()
	now := time.Date(2027, 1, 4, 12, 0, 0, 0, time.UTC)
	ago := func(d time.Duration) events.Instant { return events.InstantOf(now.Add(-d)) }
	applied, logged := events.Mark{Entries: 10, Time: ago(time.Hour)}, events.Mark{Entries: 15, Time: ago(10 * time.Minute)}
	for _, c := range []struct {
		name     string
		state    string
		position events.Mark
		lag      api.Lag
		want     time.Duration
	}{
		{"an idle primary is heard", api.Replaying, applied, api.Lag{}, api.SilenceGrace},
		{"it has no head yet", "connecting", applied, api.Lag{}, time.Hour},
		{"the primary is silent", "stalled", applied, api.Lag{Seconds: 60, SilentFor: 60}, time.Minute},
		{"paused", "stopped", applied, api.Lag{Seconds: 60}, time.Minute},
		{"entries are on their way", api.Replaying, logged, api.Lag{Entries: 6, Seconds: 3600}, 10 * time.Minute},
		{"delayed", api.Replaying, logged, api.Lag{Entries: 5, Seconds: 3600}, api.SilenceGrace},
		{"delayed and cut off", "stalled", logged, api.Lag{Entries: 5, Seconds: 3600, SilentFor: 60}, time.Minute},
		{"delayed and paused", "stopped", logged, api.Lag{Entries: 5, Seconds: 3600}, 10 * time.Minute},
	} {
		s := api.Status{State: c.state, Applied: applied, Position: c.position, Lag: c.lag}
		if got := now.Sub(receivedUntil(s, now).Time()); got != c.want {
			t.Errorf("%s: it has the changes up to %s ago, want %s", c.name, got, c.want)
		}
	}
}
