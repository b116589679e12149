package replayer

import (
	"context"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/fault"
	"tidemark/internal/holder"
	"tidemark/internal/lineage"
	"tidemark/internal/replica"
)

// findGood connects to the directory's primary, and registers with how far the new copy
// has come. From anybody else nothing is taken, it may be as wrong as this site: but from one
// who goes on with this copy's own history, or who hears a primary that is no peer here. At the end
// of a chain there is nobody else. A copy that failed has nothing to set against a history that
// its last primary ended in order: it is made anew from that, though nobody is primary now.
func (f *follower) findGood(ctx context.Context, old *donor, fresh *replica.Replica) (*source, error) {
	src, err := f.look(ctx, nil, f.bound(old.replica))
	if err == nil && !src.primary && !old.outdated && !f.speaksForPrimary(ctx, old, src) {
		src.close()
		err = fault.New(fault.NotReady, "no site that can be reached is primary of %s", f.dir.Name)
	}
	if err != nil {
		return nil, fmt.Errorf("the resync waits for a primary: %w", err)
	}
	if err = f.mayResync(ctx, old, src); err != nil {
		return src.unless(err)
	}
	f.service.departures.stop(f.dir.ID, src.peer.Peer)
	committed, _ := fresh.Committed()
	if err = f.awaitSlot(ctx, src, fresh); err == nil {
		err = f.register(ctx, src, committed, unsynced(fresh))
	}
	if err == nil { // the new copy borrows it
		err = src.openJournal(ctx)
	}
	return src.unless(err)
}

// speaksForPrimary reports whether a site that hears the primary has all of a copy's history, and
// more, or has given up what this copy still has, for a primary that cannot be reached from here. A
// demotion is no more: who was primary may be followed by those who hold the same, or nothing.
func (f *follower) speaksForPrimary(ctx context.Context, old *donor, src *source) bool {
	if !src.hears && old.whole {
		return false
	}
	at := f.directoryAt(src)
	asking, cancel := src.during(ctx, askTime)
	defer cancel()
	var ours lineage.History
	if old.whole {
		ours = holder.HistoryOf(old.replica)
	}
	theirs, err := at.History(asking, ours)
	if err != nil || len(theirs.Tags) == 0 {
		return false
	}
	if demoted := theirs.Tags[len(theirs.Tags)-1].Reason == events.TagDemoted; demoted || !old.whole {
		return demoted && !old.whole
	}
	beyond := !slices.ContainsFunc(f.service.clients.Peers.Receivable(f.dir.Name.Pool), func(p events.PeerAdded) bool { return p.Site == src.of })
	kind := lineage.Compare(ours, theirs).Kind
	rebound := kind == lineage.OtherLife && theirs.ID == f.asked.history
	return kind == lineage.Behind || (kind == lineage.Diverged || rebound) && beyond
}

// goesOn demands, of a new copy that was left while it followed, that its source has all that
// its files may hold parts of. There is no journal here that has it: whoever owned the
// directory then does, and nobody else who may have been promoted since.
func (f *follower) goesOn(ctx context.Context, fresh *replica.Replica, src *source) error {
	at := f.directoryAt(src)
	asking, cancel := src.during(ctx, askTime)
	defer cancel()
	theirs, err := at.History(asking, holder.HistoryOf(fresh))
	if err != nil {
		return err
	}
	if !continues(fresh.Tag(), theirs.Tags) {
		return fmt.Errorf("%s has another primary than when its copy was left: %w", f.dir.Name, errStartOver)
	}
	return nil
}
