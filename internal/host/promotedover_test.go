package host

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestWrittenAfterDoubtsClocks(t *testing.T) {
	sent := time.Unix(1e9, 0)
	for name, c := range map[string]struct {
		gap, reading time.Duration
		exact        bool
		want         api.Written
	}{
		"just before, over a slow link": {-time.Millisecond, time.Second, true, api.WrittenNo},
		"after":                         {time.Second, 0, true, api.WrittenYes},
		"before only by a fast clock":   {-time.Minute, time.Hour, true, api.WrittenUnknown},
		"after only by a slow clock":    {time.Minute, -time.Hour, true, api.WrittenUnknown},
		"before by any clock":           {-time.Hour, time.Minute, false, api.WrittenNo},
		"trimmed":                       {time.Minute, 0, false, api.WrittenUnknown},
	} {
		lead := clockLead(sent, sent.Add(2*time.Second), events.InstantOf(sent.Add(c.reading)))
		if got := writtenAfter(c.gap, lead, c.exact); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
