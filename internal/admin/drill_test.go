package admin

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestAgeOfADrillsData(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	now := time.Unix(1e9, 0)
	written, anHourAgo := events.InstantOf(now.Add(-day)), api.PointInTime{Time: events.InstantOf(now.Add(-time.Hour))}
	current := api.Status{Ahead: &api.Ahead{Known: true}}
	cutOff := api.Status{Ahead: current.Ahead, Lag: api.Lag{Seconds: 7200, SilentFor: 7200}}
	for name, c := range map[string]struct {
		status api.Status
		at     api.PointInTime
		want   time.Duration
	}{
		"a primary":            {status: api.Status{Role: events.Master}},
		"a replaced primary":   {status: api.Status{Role: events.Master, Replaced: &api.Replacement{}}, want: day},
		"an idle replica":      {status: current},
		"one that is cut off":  {status: cutOff, want: 2 * time.Hour},
		"no known contact":     {status: api.Status{Ahead: &api.Ahead{}, Lag: api.Lag{Seconds: 5}}, want: day},
		"a split brain":        {status: api.Status{Ahead: current.Ahead, Split: &api.Split{}}, want: day},
		"an earlier time":      {current, anHourAgo, time.Hour},
		"a time after the cut": {cutOff, anHourAgo, 2 * time.Hour},
		"a mark":               {current, api.PointInTime{Mark: "m"}, day},
	} {
		c.status.Applied.Time = written
		if got := ageAt(c.status, c.at, api.ResolvedPoint{Time: written}, now); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
