package policy

import (
	"time"

	"tidemark/events"
	"tidemark/services/policy/internal/state"
)

const (
	// yieldPerNode is how long a policy stays idle after another policy's last step, for each live node whose name sorts
	// before its own.
	yieldPerNode = 500 * time.Millisecond
	// yieldPollInterval is how often an idle policy checks whether those nodes are still alive.
	yieldPollInterval = 50 * time.Millisecond
)

// contention keeps the policies of several nodes from doing the same work at once. They would all decide the same, and
// all but one would lose the conditional append. It is only an optimisation, and there is no election: a policy works
// unless it sees another one working.
type contention struct {
	node string
	own  events.Instant // the timestamp of this policy's latest decisions
	seen time.Time      // when another policy's step was last folded
}

// observe records whether a fact is another policy's step.
func (r *contention) observe(fact events.Fact, at time.Time) {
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

// delay returns how much longer to leave the work to another policy. Zero or less means not at all.
func (r *contention) delay(s *state.State, at time.Time) time.Duration {
	before := 0
	for _, h := range s.Spreads[events.ServiceReplayer] {
		if h.Alive && h.Node < r.node {
			before++
		}
	}
	if before == 0 || r.seen.IsZero() {
		return 0
	}
	return time.Duration(before)*yieldPerNode - at.Sub(r.seen)
}

// ownersFirst splits directories into those to decide now and later. A directory with copies whose owner is settled
// already serves its clients, so at most one batch of these runs between two steps of the others.
func ownersFirst(s *state.State, due []events.DirectoryID) (now, later []events.DirectoryID) {
	for _, id := range due {
		if d := s.Directories[id]; d != nil && len(d.Mapping.Copies) > 0 && s.OwnerIsSettled(id) {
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
