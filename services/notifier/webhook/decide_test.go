package webhook

import (
	"errors"
	"net/http"
	"net/netip"
	"testing"
	"time"
)

func TestDecide(t *testing.T) {
	p := DefaultPolicy(0)
	if p.GiveUp != DefaultGiveUp {
		t.Errorf("gives up after %s", p.GiveUp)
	}
	status := func(code int) Outcome { return Outcome{Status: code} }
	asks := func(code int, wait time.Duration) Outcome { return Outcome{Status: code, RetryAfter: wait} }
	unreachable := Outcome{Err: errors.New("connection refused")}
	blocked := Outcome{Err: &BlockedError{netip.MustParseAddr("10.0.0.1")}}
	for name, c := range map[string]struct {
		outcome Outcome
		tried   Attempts
		jitter  float64
		step    Step
		wait    time.Duration
	}{
		"taken":                          {status(200), Attempts{Tries: 1}, 0, Deliver, 0},
		"taken without an answer":        {status(204), Attempts{Tries: 100, Age: 100 * time.Hour}, 0, Deliver, 0},
		"first failure":                  {status(500), Attempts{Tries: 1}, 1, Retry, time.Second},
		"first failure, least pause":     {status(500), Attempts{Tries: 1}, 0, Retry, 500 * time.Millisecond},
		"tries that were lost count":     {unreachable, Attempts{Tries: 0}, 1, Retry, time.Second},
		"doubled":                        {unreachable, Attempts{Tries: 5}, 1, Retry, 16 * time.Second},
		"doubled to the most":            {status(503), Attempts{Tries: 12}, 1, Retry, 30 * time.Minute},
		"no number overflows":            {status(503), Attempts{Tries: 1 << 60}, 1, Retry, 30 * time.Minute},
		"asks for more time":             {asks(429, time.Minute), Attempts{Tries: 1}, 1, Retry, time.Minute},
		"asks for less than the pause":   {asks(503, time.Second), Attempts{Tries: 6}, 1, Retry, 32 * time.Second},
		"asks for ever":                  {asks(429, 1000*time.Hour), Attempts{Tries: 1}, 1, Retry, time.Hour},
		"the last try is when it ends":   {status(500), Attempts{Tries: 500, Age: 72*time.Hour - time.Minute}, 1, Retry, time.Minute},
		"it has ended":                   {status(500), Attempts{Tries: 500, Age: 72 * time.Hour}, 1, Abandon, 0},
		"waited behind others all along": {unreachable, Attempts{Tries: 1, Age: 80 * time.Hour, Running: 72 * time.Hour}, 1, Abandon, 0},
		"the site was off for a week":    {unreachable, Attempts{Tries: 2, Age: 168 * time.Hour, Running: time.Minute}, 1, Retry, 2 * time.Second},
		"a notifier that starts often":   {unreachable, Attempts{Tries: 250, Age: 168 * time.Hour, Running: time.Minute}, 1, Abandon, 0},
		"one that starts all the time":   {unreachable, Attempts{Tries: 250, Age: time.Hour, Running: time.Minute}, 1, Retry, 30 * time.Minute},
		"nobody knows how old it is":     {unreachable, Attempts{Tries: 20, Age: -time.Hour, Running: 1000 * time.Hour}, 1, Retry, 30 * time.Minute},
		"busy is no refusal":             {status(429), Attempts{Tries: 90, Refusals: 8}, 1, Retry, 30 * time.Minute},
		"slow is no refusal":             {status(408), Attempts{Tries: 90, Refusals: 8}, 1, Retry, 30 * time.Minute},
		"refused":                        {status(400), Attempts{Tries: 7, Refusals: 7}, 1, Retry, 64 * time.Second},
		"refused often":                  {status(400), Attempts{Tries: 8, Refusals: 8}, 1, Abandon, 0},
		"redirected":                     {status(302), Attempts{Tries: 1, Refusals: 1}, 1, Retry, time.Second},
		"redirected often":               {status(307), Attempts{Tries: 8, Refusals: 8}, 1, Abandon, 0},
		"blocked":                        {blocked, Attempts{Tries: 1, Refusals: 1}, 1, Retry, time.Second},
		"blocked often":                  {blocked, Attempts{Tries: 8, Refusals: 8}, 1, Abandon, 0},
		"a former refusal":               {status(500), Attempts{Tries: 20, Refusals: 8}, 1, Retry, 30 * time.Minute},
		"gone":                           {status(410), Attempts{Tries: 1, Refusals: 1}, 1, Abandon, 0},
	} {
		step, wait := p.Decide(c.outcome, c.tried, c.jitter)
		if step != c.step || wait != c.wait {
			t.Errorf("%s: %v after %s, want %v after %s", name, step, wait, c.step, c.wait)
		}
	}
}

func TestRetryAfter(t *testing.T) {
	now := time.Date(2026, 11, 20, 8, 0, 0, 0, time.UTC)
	for value, want := range map[string]time.Duration{
		"": 0, "0": 0, "120": 2 * time.Minute, "-5": 0, "1.5": 0, "99999999999999999999": 0, "soon": 0,
		now.Add(time.Hour).Format(http.TimeFormat):  time.Hour,
		now.Add(-time.Hour).Format(http.TimeFormat): 0,
	} {
		if got := retryAfter(value, now); got != want {
			t.Errorf("%q: %s, want %s", value, got, want)
		}
	}
}

// A clock that is set right makes no note old, neither one of before nor one of after that.
func TestAgeOfANote(t *testing.T) {
	const day = 24 * time.Hour
	steady := time.Date(2026, 11, 20, 8, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		set    time.Duration // by how much the clock was set ahead since this process began
		before time.Duration // the age of a note that was stored before that
		after  time.Duration // and of one that was stored since then
	}{
		"never":     {0, time.Hour, time.Hour},
		"set ahead": {30 * day, time.Hour, time.Minute},
		"set back":  {-30 * day, time.Hour, time.Minute},
	} {
		wall := steady.Add(c.set)
		if got := ageOf(steady.Add(-c.before), wall, steady); got != c.before {
			t.Errorf("%s: a note of before is %s old", name, got)
		}
		if got := ageOf(wall.Add(-c.after), wall, steady); got != c.after {
			t.Errorf("%s: a note of after is %s old", name, got)
		}
	}
	if got := ageOf(steady.Add(day), steady, steady); got >= 0 {
		t.Errorf("a note of the future is %s old", got)
	}
}
