package follow

import (
	"cmp"
	"time"

	"tidemark/events"
)

// SetSuccessor records that a peer was promoted by force over the site that this replica follows; nil means that none
// was. The record is dropped when the replica follows another site.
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

// successor returns the site that was promoted by force over the primary, or nil. There are three ways to know of it,
// in this order of preference: a note in last, the copy's newest claim (which may be nil), which outlasts a restart;
// the source's latest head; and this site's own search among its peers.
func (p *primaryState) successor(last *events.TagClaimed) *events.Successor {
	var noted, told *events.Successor
	if last != nil && last.Reason != events.TagDemoted {
		noted = last.Note().Successor()
	}
	// An echo is a head that only repeats what this site has relayed to the source.
	if p.sourceHead != nil && !p.echo {
		told = p.sourceHead.Successor
	}
	return cmp.Or(noted, told, p.found)
}

// secondsSince returns for how many seconds the successor s has been primary, and at least 1. It returns 0 if s is nil,
// or stands for a recreated directory. This is the only part of the lag that compares the clocks of two sites, because
// no message relates the promotion to anything that happened here.
func secondsSince(s *events.Successor, now time.Time) float64 {
	if s == nil || s.Recreated {
		return 0
	}
	return max(now.Sub(s.At.Time()), time.Second).Seconds()
}
