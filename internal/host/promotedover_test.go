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

func TestWrongClockChoosesNoSide(t *testing.T) {
	at := func(minute int64) events.Instant { return events.InstantOf(time.Unix(1e9+60*minute, 0)) }
	for name, c := range map[string]struct {
		written, promoted, lead int64 // in minutes; the split was at 0, and it is 10 now
		want                    string
	}{
		"right clocks":              {1, 2, 0, "west"},
		"too little to matter":      {1, 5, 1, "west"},
		"west is ahead":             {3, 62, 60, ""},
		"west was ahead":            {3, 62, 0, ""},
		"east was behind meanwhile": {-57, 2, 0, ""},
	} {
		s := &api.Split{
			CommonTime: at(0), Keep: "west",
			Ours:   api.SplitSide{Site: "east", Writes: api.Period{Until: at(c.written)}},
			Theirs: api.SplitSide{Site: "west", Promoted: at(c.promoted)},
		}
		if doubtClocks(s, at(10), at(10+c.lead), time.Duration(c.lead)*time.Minute); s.Keep != c.want {
			t.Errorf("%s: keeps %q, want %q", name, s.Keep, c.want)
		}
	}
}
