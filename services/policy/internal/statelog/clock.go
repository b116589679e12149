package statelog

import (
	"time"

	"tidemark/events"
	"tidemark/services/policy/internal/state"
)

// Now returns the wall-clock time that facts carry for human readers. The clock may be stepped and may differ between
// nodes, so expiry must not depend on it alone.

func Now() events.Instant { return events.InstantOf(time.Now()) }

// ExpireProposal starts a timer that ends a proposal which has just been made, because its proposer may die. A proposal
// found in the log at startup has no timer and expires by its timestamp. The caller must hold the lock.
func (l *Log) ExpireProposal(seq uint64, f *events.PromotionProposed) {
	d := l.state.Directories[f.Directory]
	if d == nil || d.Proposal.Sequence != seq {
		return
	}
	d.Proposal.HasTimer = true
	time.AfterFunc(state.ProposalTimeout, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if d.Proposal.Sequence == seq {
			d.Proposal = state.Proposal{}
		}
	})
}
