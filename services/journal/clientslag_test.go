package journal

import (
	"strings"
	"testing"
	"time"

	"tidemark/events"
)

const day = 24 * time.Hour

func TestLagLimits(t *testing.T) {
	const week = 7 * day
	for _, c := range []struct {
		said    LagLimits
		journal int64
		want    LagLimits
	}{
		{LagLimits{}, 4 << 30, LagLimits{Bytes: 3 << 30, Age: week}},
		{LagLimits{}, 0, LagLimits{Age: week}}, // a journal without a bound
		{LagLimits{Bytes: 5, Age: time.Hour}, 4 << 30, LagLimits{Bytes: 5, Age: time.Hour}},
		{LagLimits{Bytes: 5}, 0, LagLimits{Bytes: 5, Age: week}},
		{LagLimits{Bytes: -1, Age: -1}, 4 << 30, LagLimits{}},
	} {
		if got := c.said.For(c.journal); got != c.want {
			t.Errorf("%+v of a journal of %d: %+v, want %+v", c.said, c.journal, got, c.want)
		}
	}
}

// A client is disconnected when it lags by too many bytes or for too long, with an alarm before.
func TestLagDecision(t *testing.T) {
	limits := LagLimits{Bytes: 1000, Age: 7 * day, grace: time.Minute}
	out := events.PositionCommitted{State: events.ClientDisconnected}
	for _, c := range []struct {
		name    string
		limits  LagLimits
		client  clientLag
		alarmed bool
		want    lagAction
		why     string
	}{
		{"level", limits, clientLag{}, false, lagUnchanged, ""},
		{"half of the bytes", limits, clientLag{bytes: 500}, false, lagUnchanged, ""},
		{"more than half", limits, clientLag{bytes: 501}, false, lagAlarm, "stops waiting for it, and it has to be synced again"},
		{"an alarm was given", limits, clientLag{bytes: 501}, true, lagUnchanged, ""},
		{"all of the bytes", limits, clientLag{bytes: 1000}, true, lagUnchanged, ""},
		{"more, in a burst", limits, clientLag{bytes: 1001, over: time.Minute - 1}, true, lagUnchanged, ""},
		{"much more, in a burst", limits, clientLag{bytes: 5000}, false, lagAlarm, "stops waiting for it"},
		{"more", limits, clientLag{bytes: 1001, over: time.Minute}, true, lagDisconnect, "has to be synced again"},
		{"more, and no alarm was given", limits, clientLag{bytes: 5000, over: time.Hour}, false, lagAlarm, "stops waiting for it"},
		{"more just now, and away", limits, clientLag{bytes: 1001, idle: time.Minute}, true, lagDisconnect, "has to be synced again"},
		{"more just now, and silent", limits, clientLag{bytes: 1001, idle: time.Minute - 1}, true, lagUnchanged, ""},
		{"a little better", limits, clientLag{bytes: 251}, true, lagUnchanged, ""},
		{"well again", limits, clientLag{bytes: 250}, true, lagClear, ""},
		{"half of the age", limits, clientLag{idle: 7 * day / 2}, false, lagUnchanged, ""},
		{"over it", limits, clientLag{idle: 4 * day}, false, lagAlarm, "has committed nothing for 96h"},
		{"well by bytes, not by age", limits, clientLag{bytes: 1, idle: 2 * day}, true, lagUnchanged, ""},
		{"over the age", limits, clientLag{idle: 7*day + 1}, true, lagDisconnect, "has committed nothing for 168h"},
		{"no limit of bytes", LagLimits{Age: day}, clientLag{bytes: 1 << 60}, false, lagUnchanged, ""},
		{"no limit of age", LagLimits{Bytes: 1}, clientLag{idle: 1 << 60}, false, lagUnchanged, ""},
		{"what it needs is gone", LagLimits{}, clientLag{trimmed: true}, false, lagDisconnect, "does not reach back"},
		{"it may be on its way", limits, clientLag{bytes: 5000, over: time.Hour, idle: 8 * day, inGrace: true}, true, lagUnchanged, ""},
		{"it may, but in vain", limits, clientLag{trimmed: true, inGrace: true}, true, lagDisconnect, "does not reach back"},
		{"never disconnected, behind", limits, clientLag{bytes: 5000, neverDisconnect: true}, false, lagAlarm, "is never disconnected: once the journal is full, writers wait"},
		{"never disconnected, far behind", limits, clientLag{bytes: 5000, over: time.Hour, idle: 8 * day, neverDisconnect: true}, true, lagUnchanged, ""},
		{"never disconnected, away", limits, clientLag{idle: 4 * day, neverDisconnect: true}, false, lagAlarm, "for 96h0m0s; it is never disconnected"},
		{"never disconnected, in vain", limits, clientLag{trimmed: true, neverDisconnect: true}, true, lagDisconnect, "does not reach back"},
		{"disconnected", limits, clientLag{PositionCommitted: out, bytes: 5000, trimmed: true}, true, lagUnchanged, ""},
	} {
		turn, why := c.limits.decide(c.client, c.alarmed)
		if turn != c.want || !strings.Contains(why, c.why) || (why == "") != (c.why == "") {
			t.Errorf("%s: turn %d, %q", c.name, turn, why)
		}
	}
}

// A journal grows beyond its bound for a client that seems to be away, and not for one that
// is slow, as long as it is going to be decided whether it is waited for.
func TestJournalIsStretched(t *testing.T) {
	limits := LagLimits{Bytes: 1000, Age: 7 * day, grace: time.Minute}
	for _, c := range []struct {
		name   string
		limits LagLimits
		client clientLag
		want   bool
	}{
		{"away", limits, clientLag{bytes: 1001, idle: stretchDelay}, true},
		{"slow", limits, clientLag{bytes: 1001, over: time.Hour, idle: stretchDelay - 1}, false},
		{"away, and the journal is not full", limits, clientLag{bytes: 1000, idle: time.Hour}, false},
		{"waited for without end", LagLimits{Age: day}, clientLag{bytes: 1 << 60, idle: time.Hour}, false},
		{"never disconnected", limits, clientLag{bytes: 5000, idle: time.Hour, neverDisconnect: true}, false},
		{"not waited for", limits, clientLag{PositionCommitted: events.PositionCommitted{State: events.ClientDisconnected}, bytes: 5000, idle: time.Hour}, false},
	} {
		if got := c.limits.stretches(c.client); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}
