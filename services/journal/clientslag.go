package journal

import (
	"cmp"
	"fmt"
	"time"

	"tidemark/events"
)

// LagLimits says how far a follower may fall behind before a directory's journal stops
// waiting for it. Then the journal can be trimmed, and the follower has to be synced
// again. Zero is the default, a negative value is never.
type LagLimits struct {
	// Bytes behind the head, for longer than a healthy follower takes to commit; by
	// default three quarters of the journal's own limit, and none where that has none.
	Bytes int64
	// Age is how long a follower may commit nothing while there is something to commit;
	// by default 7 days.
	Age time.Duration

	grace time.Duration // Timeouts.LagGrace
}

const (
	lagAgeDefault = 7 * 24 * time.Hour
	// silentTime is how long a follower that is there may commit nothing while it is asked to,
	// once a second: after that the journal may grow beyond its bound, until it is decided
	// whether it waits for the follower. So no writer waits for one who is away.
	silentTime = 2 * pressAge
)

// For returns the limits of a journal of so many bytes, 0 for one without a bound. A
// limit of zero there is none.
func (l LagLimits) For(journalBytes int64) LagLimits {
	if l.Bytes == 0 {
		l.Bytes = journalBytes / 4 * 3
	}
	if l.Age == 0 {
		l.Age = lagAgeDefault
	}
	return LagLimits{Bytes: max(l.Bytes, 0), Age: max(l.Age, 0), grace: l.grace}
}

// An alarm comes at half of a limit, and may come again once the follower was within a
// quarter of it.
const (
	alarmPart = 2
	calmPart  = 4
)

// lagged is a client of a journal and how far it is behind.
type lagged struct {
	events.PositionCommitted
	bytes uint64
	// over is how long it has been behind by more than the limit.
	over time.Duration
	// idle is how long the client has committed nothing that it could have.
	idle time.Duration
	// cut says that the journal has lost what the client needs.
	cut bool
	// spared says that the client is given time to return: the directory was opened just now.
	spared bool
	// kept says that the journal waits for the client however far it is behind.
	kept bool
}

// lagAction is what is to be done about a client.
type lagAction uint8

const (
	lagUnchanged lagAction = iota
	lagCalm                // an alarm is over
	lagAlarm
	lagDisconnect
)

// decide says what is to be done about a client that was alarmed about or not, and why.
func (l LagLimits) decide(c lagged, alarmed bool) (lagAction, string) {
	bytes, idle := c.bytes, c.idle
	switch {
	case c.State == events.ClientDisconnected:
		return lagUnchanged, ""
	case c.cut:
		return lagDisconnect, fmt.Sprintf("%s stands at %v, and the journal does not reach back that far any more: it has to be synced again",
			c.Client, c.Mark.Position)
	case !alarmed && over(bytes, l.Bytes, alarmPart): // whatever comes next
		return lagAlarm, fmt.Sprintf("%s is %s behind; %s", c.Client, mebibytes(bytes), c.consequence("at "+mebibytes(uint64(l.Bytes))))
	case over(bytes, l.Bytes, 1) && max(c.over, idle) >= l.grace && !c.spared && !c.kept:
		return lagDisconnect, fmt.Sprintf("%s is %s behind, and the journal waits for no more than %s: it has to be synced again",
			c.Client, mebibytes(bytes), mebibytes(uint64(l.Bytes)))
	case over(idle, l.Age, 1) && !c.spared && !c.kept:
		return lagDisconnect, fmt.Sprintf("%s has committed nothing for %s, and the journal waits no longer than %s: it has to be synced again",
			c.Client, idle.Round(time.Second), l.Age)
	case !alarmed && over(idle, l.Age, alarmPart):
		return lagAlarm, fmt.Sprintf("%s has committed nothing for %s; %s", c.Client, idle.Round(time.Second), c.consequence("after "+l.Age.String()))
	case alarmed && !over(bytes, l.Bytes, calmPart) && !over(idle, l.Age, calmPart):
		return lagCalm, ""
	}
	return lagUnchanged, ""
}

// consequence says what it comes to when the client falls behind further.
func (c lagged) consequence(limit string) string {
	if c.kept {
		return "it is never disconnected: once the journal is full, writers wait for it"
	}
	return limit + " the journal stops waiting for it, and it has to be synced again"
}

// stretches reports whether the journal may grow beyond its bound for now: it would be full
// because of a client that seems to be away.
func (l LagLimits) stretches(c lagged) bool {
	return c.State != events.ClientDisconnected && !c.kept && over(c.bytes, l.Bytes, 1) && c.idle >= silentTime
}

// over reports whether a lag is more than the given part of a limit, where there is one.
func over[Lag uint64 | time.Duration, Limit int64 | time.Duration](lag Lag, limit Limit, part Limit) bool {
	return limit > 0 && uint64(lag) > uint64(limit/part)
}

func mebibytes(n uint64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// copyLagBytes is how far a copy at this site may be behind a journal that has no bound.
const copyLagBytes = 4 << 30

// copyLag is how a copy at this site stands to the journal.
type copyLag struct {
	bytes uint64 // behind the head
	bound uint64 // of the journal; zero: none
	// crowded says that a disk has no room, and that the copy has stood still since the last look.
	crowded bool
}

// burdens reports whether the journal cannot go on waiting for the copy without making writers wait. What is set
// for replicas does not count: no write is to wait for a copy.
func (c copyLag) burdens() bool {
	return c.bytes > cmp.Or(c.bound/2, copyLagBytes) || c.crowded && c.bytes > 0
}
