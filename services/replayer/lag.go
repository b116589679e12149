package replayer

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// headsMissing is how long a primary may not be heard, which says every second how far it
// is, before that is told. Over a chain of sites its word is late by a second at each.
const headsMissing = 3500 * time.Millisecond

// view is one reading of how a copy and the primary that it follows stand, directly or
// through other followers.
type view struct {
	known   bool           // the primary was ever heard
	head    events.Mark    // how far it was logged then
	said    events.Instant // when that was, by its clock
	heard   time.Time      // and by ours; when the following began, if it never was
	level   time.Time      // when the copy was last seen to have all that the primary had; may be zero
	applied events.Mark    // by the copy; zero while it is not complete
	began   time.Time      // when this process began to follow
}

// lag returns how far the copy is behind: what it lacks of what was heard, and for how long
// it has. Clocks of two sites are never compared. While the primary is not heard, time
// passes all the same: it may have gone on. An idle one that is heard is never ahead.
func (v view) lag(now time.Time) api.Lag {
	var l api.Lag
	quiet := max(0, now.Sub(v.heard))
	if quiet > headsMissing {
		l.Unheard = quiet.Seconds()
	}
	if !v.known || v.applied.Position >= v.head.Position {
		l.Seconds = l.Unheard
		return l
	}
	l.Entries = v.head.Entries - min(v.applied.Entries, v.head.Entries)
	l.Bytes = v.head.Bytes - min(v.applied.Bytes, v.head.Bytes)
	behind := quiet
	if v.applied.Time != 0 {
		behind += max(0, v.said.Sub(v.applied.Time))
	} else if !v.began.IsZero() { // it has nothing yet, and lacks it for as long as it is filled
		behind = max(behind, now.Sub(v.began))
	}
	if !v.level.IsZero() { // what it lacks was written later than that
		behind = min(behind, now.Sub(v.level))
	}
	l.Seconds = max(0, behind.Seconds(), l.Unheard)
	return l
}

// StandbyLag returns the lag of a copy whose owner has logged up to head and counts as reachable. ownerNow is the time
// on the owner's clock, and caughtUp is when the copy last had applied everything.
func StandbyLag(head, applied events.Mark, ownerNow events.Instant, caughtUp, now time.Time) api.Lag {
	return view{known: true, head: head, said: ownerNow, heard: now, level: caughtUp, applied: applied}.lag(now)
}

// heardOf returns what a head says of the primary: of itself, if it is the primary's own or
// there is none, else as its sender has heard last.
func heardOf(head *events.HeadAdvanced, now time.Time) (origin *events.HeadAdvanced, heard time.Time) {
	if head.Origin == nil {
		return head, now
	}
	translated := *head
	translated.Logged, translated.At = head.Origin.Logged, head.Origin.At
	return &translated, now.Add(-max(0, head.Origin.Age))
}
