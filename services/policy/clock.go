package policy

import (
	"time"

	"tidemark/events"
)

// Facts carry the time of the wall clock, for people. It may be set while this process runs, and
// differ from node to node: so what must end after a while is not left to it.

func now() events.Instant { return events.InstantOf(time.Now()) }

// endProposal has a proposal end by itself that is heard as it is made. Whoever proposed may have
// died; how old one is that was found in the log at the start only its time can tell. It is called
// under the lock.
func (l *ledger) endProposal(seq uint64, f *events.PromotionProposed) {
	d := l.state.Directories[f.Directory]
	if d == nil || d.Proposal.Sequence != seq {
		return
	}
	d.Proposal.Heard = true
	time.AfterFunc(proposalTime, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if d.Proposal.Sequence == seq {
			d.Proposal = Proposal{}
		}
	})
}
