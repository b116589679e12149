package replayer

import (
	"context"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// findGood connects to the directory's primary, and registers with how far the new copy
// has come. From anybody else nothing is taken, it may be as wrong as this site: but from one
// who goes on with this copy's own history, or who hears a primary that is no peer here. At the end
// of a chain there is nobody else. A copy that failed has nothing to set against a history that
// its last primary ended in order: it is made anew from that, though nobody is primary now.
func (r *resync) findGood(ctx context.Context, fresh *store.Store) (*remote, error) {
	src, err := r.finder.look(ctx, nil, r.finder.bound(r.old.replica))
	if err == nil && !src.primary && !r.old.outdated && !r.old.takesAnySource() && !r.speaksForPrimary(ctx, src) {
		src.close()
		err = fault.New(fault.NotReady, "no site that can be reached is primary of %s", r.dir.Name)
	}
	if err != nil {
		return nil, fmt.Errorf("the resync waits for a primary: %w", err)
	}
	if err = src.checkCovers(ctx, r.old); err != nil {
		return src.unless(err)
	}
	r.finder.departures.stop(r.dir.ID, src.siteID)
	committed, _ := fresh.Committed()
	if err = r.slot.await(ctx, src.source, fresh); err == nil {
		err = src.register(ctx, committed, unsynced(fresh))
	}
	if err == nil { // the new copy borrows it
		err = src.openJournal(ctx)
	}
	return src.unless(err)
}

// speaksForPrimary reports whether a site that hears the primary has all of a copy's history, and
// more, or has given up what this copy still has, for a primary that cannot be reached from here. A
// demotion is no more: who was primary may be followed by those who hold the same, or nothing.
func (r *resync) speaksForPrimary(ctx context.Context, src *remote) bool {
	if !src.hears && r.old.whole {
		return false
	}
	var ours lineage.History
	if r.old.whole {
		ours = host.HistoryOf(r.old.replica)
	}
	theirs, err := src.askHistory(ctx, ours)
	if err != nil || len(theirs.Tags) == 0 {
		return false
	}
	if demoted := theirs.Tags[len(theirs.Tags)-1].Reason == events.TagDemoted; demoted || !r.old.whole {
		return demoted && !r.old.whole
	}
	beyond := !slices.ContainsFunc(r.dir.peers(), func(p events.PeerAdded) bool { return p.Site == src.of })
	kind := lineage.Compare(ours, theirs).Kind
	rebound := kind == lineage.OtherLife && theirs.ID == r.dir.asked.history
	return kind == lineage.Behind || (kind == lineage.Diverged || rebound) && beyond
}

// goesOn demands, of a new copy that was left while it followed, that its source has all that
// its files may hold parts of. There is no journal here that has it: whoever owned the
// directory then does, and nobody else who may have been promoted since.
func (r *resync) goesOn(ctx context.Context, fresh *store.Store, src *remote) error {
	theirs, err := src.askHistory(ctx, host.HistoryOf(fresh))
	if err != nil {
		return err
	}
	if !continues(fresh.Tag(), theirs.Tags) {
		return fmt.Errorf("%s has another primary than when its copy was left: %w", r.dir.Name, errStartOver)
	}
	return nil
}
