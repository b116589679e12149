package follow

import (
	"cmp"
	"time"

	"tidemark/events"
)

// SetSuccessor records the peer that was promoted over the source, or nil. It holds until another site is followed.
func (t *PrimaryTracker) SetSuccessor(s *events.Successor) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state.found != s {
		t.state.found = s
		t.dir.Wakeup.Notify()
	}
}

// Successor returns the site that was promoted over the primary whose history a copy has, or nil.
func (t *PrimaryTracker) Successor(own *Copy) *events.Successor {
	state := t.snapshot()
	return state.successor(own.Store.Tag())
}

// successor returns the site that was promoted over the primary, or nil. It prefers the note in the copy's last claim,
// which outlasts a restart, then the source's head, and then the result of this site's own search. last may be nil.
func (p *primaryState) successor(last *events.TagClaimed) *events.Successor {
	var noted, told *events.Successor
	if last != nil && last.Reason != events.TagDemoted {
		noted = last.Note().Successor()
	}
	if p.sourceHead != nil && !p.echo {
		told = p.sourceHead.Successor
	}
	return cmp.Or(noted, told, p.found)
}

// secondsSince returns for how long a successor, which may be nil, has been primary. No message orders its promotion
// with anything here, so this alone compares the clocks of two sites.
func secondsSince(s *events.Successor, now time.Time) float64 {
	if s == nil || s.Recreated {
		return 0
	}
	return max(now.Sub(s.At.Time()), time.Second).Seconds()
}
