package repo

import (
	"strings"
	"testing"
	"time"

	"tidemark/events"
)

func TestDisorder(t *testing.T) {
	const second = events.Instant(time.Second)
	for name, c := range map[string]struct {
		stamps []events.Instant // by position, from 0; the time asked for is 100, and it is 1000 now
		chosen events.Position
		want   string
	}{
		"in order":            {[]events.Instant{10, 90, 200}, 1, ""},
		"a small skew":        {[]events.Instant{10, 101, 99}, 2, ""},
		"wrong long before":   {[]events.Instant{50, 10, 90, 200}, 2, ""},
		"ahead before":        {[]events.Instant{900, 90, 200}, 1, "comes before it"},
		"ahead at that time":  {[]events.Instant{10, 900, 200}, 0, "may be older"},
		"ahead to the end":    {[]events.Instant{10, 2000}, 0, "may be older"},
		"set back afterwards": {[]events.Instant{90, 200, 10}, 2, "comes before it"},
	} {
		var all []Moment
		for i, stamp := range c.stamps {
			all = append(all, Moment{Position: events.Position(i), Time: stamp * second})
		}
		got := disorder(all, c.chosen, func(at events.Instant) bool { return at <= 100*second }, 1000*second)
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
