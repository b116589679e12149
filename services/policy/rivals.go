package policy

import (
	"time"

	"tidemark/events"
)

const (
	// givingWay is for how long after another policy's last step one leaves the work to it, for each live node
	// whose name comes before its own.
	givingWay = 500 * time.Millisecond
	// givingWayLook is how often it looks meanwhile whether those nodes still live.
	givingWayLook = 50 * time.Millisecond
)

// rivals keeps the policies of several nodes from doing the same work at a time. Each would decide the same, and
// all but one be overtaken. Nothing depends on it but speed, and nobody is elected: one that sees nobody else
// work, works.
type rivals struct {
	node string
	own  events.Instant // the time in the facts that this policy decided last
	seen time.Time      // when a step of another was folded last
}

// observe is told of each fact.
func (r *rivals) observe(fact events.Fact, at time.Time) {
	decided := r.own
	switch f := fact.(type) {
	case *events.DirectoryMapped:
		decided = f.At
	case *events.CopyMapped:
		decided = f.At
	case *events.DirectoryFenced:
		decided = f.At
	case *events.CopyFenced:
		decided = f.At
	case *events.QuorumChanged:
		decided = f.At
	case *events.AcquireRequested:
		decided = f.At
	case *events.ReleaseRequested:
		decided = f.At
	}
	if decided != r.own {
		r.seen = at
	}
}

// pause is for how long the work is still left to another; not above zero: it is not.
func (r *rivals) pause(s *State, at time.Time) time.Duration {
	before := 0
	for _, h := range s.Spreads[events.ServiceReplayer] {
		before += number(h.Alive && h.Node < r.node)
	}
	if before == 0 || r.seen.IsZero() {
		return 0
	}
	return time.Duration(before)*givingWay - at.Sub(r.seen)
}

// ownersFirst splits directories into those to look at now and later. Those with copies whose owner is in its place
// serve their clients: only a batch of them comes between two steps of the others.
func ownersFirst(s *State, due []events.DirectoryID) (now, later []events.DirectoryID) {
	for _, id := range due {
		if d := s.Directories[id]; d != nil && len(d.Mapping.Copies) > 0 && newView(s, id, 0, "").owner.settled() {
			later = append(later, id)
		} else {
			now = append(now, id)
		}
	}
	some := min(len(later), batchMax)
	if len(now) > 0 {
		some = min(some, batchMax/8)
	}
	return append(now, later[:some]...), later[some:]
}
