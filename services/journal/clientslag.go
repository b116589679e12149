package journal

import (
	"cmp"
	"fmt"
	"time"

	"tidemark/events"
)

// LagLimits bounds how far a follower may lag before a directory's journal stops waiting for it. The journal can then
// be trimmed, and the follower needs a resync. Zero selects the default, and a negative value disables the limit.
type LagLimits struct {
	// Bytes bounds the lag in bytes, if it lasts longer than a healthy follower takes to commit. The default is three
	// quarters of the journal's size limit, or none if the journal has no limit.
	Bytes int64
	// Age is how long a lagging follower may commit nothing. The default is 7 days.
	Age time.Duration

	grace time.Duration // Timeouts.LagGrace
}

const (
	idleLimitDefault = 7 * 24 * time.Hour
	// stretchDelay is how long a follower may commit nothing although heads request a commit every second. After that the
	// journal may exceed its limit until the follower catches up or is disconnected, so that no writer waits for an absent
	// follower.
	stretchDelay = 2 * pressInterval
)

// For resolves the defaults for a journal of journalBytes, which is 0 if it has no limit. In the result, zero means no
// limit.
func (l LagLimits) For(journalBytes int64) LagLimits {
	if l.Bytes == 0 {
		l.Bytes = journalBytes / 4 * 3
	}
	if l.Age == 0 {
		l.Age = idleLimitDefault
	}
	return LagLimits{Bytes: max(l.Bytes, 0), Age: max(l.Age, 0), grace: l.grace}
}

// An alarm is raised at half of a limit, and cleared at a quarter of it.
const (
	alarmDivisor = 2
	clearDivisor = 4
)

// clientLag is a client of a journal and its lag.
type clientLag struct {
	events.PositionCommitted
	bytes uint64
	// over is how long the lag in bytes has exceeded the limit.
	over time.Duration
	// idle is how long the client has committed nothing while it lagged.
	idle time.Duration
	// trimmed is set if the journal no longer has the entries that the client needs.
	trimmed bool
	// inGrace is set if the directory has just been opened, and the client gets time to reconnect.
	inGrace bool
	// neverDisconnect is set if the journal waits for the client however far it lags.
	neverDisconnect bool
}

// lagAction is the decision about a client.
type lagAction uint8

const (
	lagUnchanged lagAction = iota
	lagClear               // clear the alarm
	lagAlarm
	lagDisconnect
)

// decide returns the action for a client and the reason for it. alarmed is set if the client has an active alarm.
func (l LagLimits) decide(c clientLag, alarmed bool) (lagAction, string) {
	bytes, idle := c.bytes, c.idle
	switch {
	case c.State == events.ClientDisconnected:
		return lagUnchanged, ""
	case c.trimmed:
		return lagDisconnect, fmt.Sprintf("%s stands at %v, and the journal does not reach back that far any more: it has to be synced again",
			c.Client, c.Mark.Position)
	case !alarmed && exceeds(bytes, l.Bytes, alarmDivisor): // an alarm always precedes a disconnect
		return lagAlarm, fmt.Sprintf("%s is %s behind; %s", c.Client, mebibytes(bytes), c.consequence("at "+mebibytes(uint64(l.Bytes))))
	case exceeds(bytes, l.Bytes, 1) && max(c.over, idle) >= l.grace && !c.inGrace && !c.neverDisconnect:
		return lagDisconnect, fmt.Sprintf("%s is %s behind, and the journal waits for no more than %s: it has to be synced again",
			c.Client, mebibytes(bytes), mebibytes(uint64(l.Bytes)))
	case exceeds(idle, l.Age, 1) && !c.inGrace && !c.neverDisconnect:
		return lagDisconnect, fmt.Sprintf("%s has committed nothing for %s, and the journal waits no longer than %s: it has to be synced again",
			c.Client, idle.Round(time.Second), l.Age)
	case !alarmed && exceeds(idle, l.Age, alarmDivisor):
		return lagAlarm, fmt.Sprintf("%s has committed nothing for %s; %s", c.Client, idle.Round(time.Second), c.consequence("after "+l.Age.String()))
	case alarmed && !exceeds(bytes, l.Bytes, clearDivisor) && !exceeds(idle, l.Age, clearDivisor):
		return lagClear, ""
	}
	return lagUnchanged, ""
}

// consequence describes what happens if the client's lag reaches the limit.
func (c clientLag) consequence(limit string) string {
	if c.neverDisconnect {
		return "it is never disconnected: once the journal is full, writers wait for it"
	}
	return limit + " the journal stops waiting for it, and it has to be synced again"
}

// stretches reports whether the journal may exceed its size limit for now, because it would otherwise fill up for a
// client that seems to be away.
func (l LagLimits) stretches(c clientLag) bool {
	return c.State != events.ClientDisconnected && !c.neverDisconnect && exceeds(c.bytes, l.Bytes, 1) && c.idle >= stretchDelay
}

// exceeds reports whether lag is more than limit/part. A limit of zero is none.
func exceeds[Lag uint64 | time.Duration, Limit int64 | time.Duration](lag Lag, limit Limit, part Limit) bool {
	return limit > 0 && uint64(lag) > uint64(limit/part)
}

func mebibytes(n uint64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// copyLagBytes is how far a copy at this site may lag if the journal has no limit.
const copyLagBytes = 4 << 30

// copyLag is the lag of a copy at this site.
type copyLag struct {
	bytes uint64 // up to the head
	bound uint64 // of the journal; zero: none
	// diskFull is set if a disk has no space, and the copy has not advanced since the last check.
	diskFull bool
}

// blocksWriters reports whether waiting for the copy any longer would make writers wait. The limits for replicas do not
// apply: no write may ever wait for a copy.
func (c copyLag) blocksWriters() bool {
	return c.bytes > cmp.Or(c.bound/2, copyLagBytes) || c.diskFull && c.bytes > 0
}
