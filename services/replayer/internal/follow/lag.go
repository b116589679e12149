package follow

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// silenceGrace is how long the primary may be silent before the status reports it. The primary reports every second,
// and each relaying site adds up to a second.
const silenceGrace = 3500 * time.Millisecond

// lagSample is one sample of the positions of a copy and its primary, which it follows directly or through relays.
type lagSample struct {
	known    bool           // a head of the primary is known
	head     events.Mark    // its logged mark
	headTime events.Instant // the time of that head, by the primary's clock
	seenAt   time.Time      // the same by the local clock; without a head, when following began
	caughtUp time.Time      // when the copy last had all of the primary's entries; may be zero
	applied  events.Mark    // by the copy; zero while it is not complete
	began    time.Time      // when this process began to follow
}

// lag returns how much the copy lacks of the primary's last head, and for how long. It never compares the clocks of two
// sites. The lag grows while the primary is silent, because it may have written more. An idle primary that is in
// contact causes no lag.
func (v lagSample) lag(now time.Time) api.Lag {
	var l api.Lag
	quiet := max(0, now.Sub(v.seenAt))
	if quiet > silenceGrace {
		l.Unheard = quiet.Seconds()
	}
	if !v.known || v.applied.Position >= v.head.Position {
		l.Seconds = l.Unheard
		return l
	}
	l.Entries = v.head.Entries - min(v.applied.Entries, v.head.Entries)
	l.Bytes = v.head.Bytes - min(v.applied.Bytes, v.head.Bytes)
	age := quiet
	if v.applied.Time != 0 {
		age += max(0, v.headTime.Sub(v.applied.Time))
	} else if !v.began.IsZero() { // an incomplete copy has lagged since it began to be filled
		age = max(age, now.Sub(v.began))
	}
	if !v.caughtUp.IsZero() { // the missing entries were written after that time
		age = min(age, now.Sub(v.caughtUp))
	}
	l.Seconds = max(0, age.Seconds(), l.Unheard)
	return l
}

// StandbyLag returns the lag of a copy whose owner has logged up to head and counts as reachable. ownerNow is the time
// on the owner's clock, and caughtUp is when the copy last had applied everything.
func StandbyLag(head, applied events.Mark, ownerNow events.Instant, caughtUp, now time.Time) api.Lag {
	return lagSample{known: true, head: head, headTime: ownerNow, seenAt: now, caughtUp: caughtUp, applied: applied}.lag(now)
}

// PrimaryHead returns the primary's head and when the primary was last seen. That is head itself if it comes from the
// primary or there is no primary, and otherwise the state that the sender relays.
func PrimaryHead(head *events.HeadAdvanced, now time.Time) (origin *events.HeadAdvanced, seenAt time.Time) {
	if head.Origin == nil {
		return head, now
	}
	translated := *head
	translated.Logged, translated.At = head.Origin.Logged, head.Origin.At
	return &translated, now.Add(-max(0, head.Origin.Age))
}
