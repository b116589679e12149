package mirror

import (
	"context"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
	"tidemark/services/replayer/internal/follow"
)

// connect connects to the directory's primary, and registers the staging copy's position there. Another site may be as
// wrong as this one, so it is accepted only if it continues this copy's own history, or is in contact with a primary
// that is not a peer here: the end of a chain has no other choice. A failed copy has no claim against a history that
// its last primary ended by demotion, so it is rebuilt from that even while no site is primary.
func (r *Resync) connect(ctx context.Context, staging *store.Store) (*Remote, error) {
	src, err := r.selector.Connect(ctx, nil, r.selector.fillBinding(r.old.Store))
	if err == nil && !src.primary && !r.old.Outdated && !r.old.AcceptsAnySource() && !r.speaksForPrimary(ctx, src) {
		src.Close()
		err = fault.New(fault.NotReady, "no site that can be reached is primary of %s", r.Dir.Name)
	}
	if err != nil {
		return nil, fmt.Errorf("the resync waits for a primary: %w", err)
	}
	if err = src.checkCovers(ctx, r.old); err != nil {
		return src.closeOnError(err)
	}
	r.selector.departures.cancel(r.Dir.ID, src.SiteID)
	committed, _ := staging.Committed()
	if err = r.Slot.Await(ctx, src.Source, staging); err == nil {
		err = src.Register(ctx, committed, follow.Unsynced(staging))
	}
	if err == nil { // the staging copy borrows it
		err = src.OpenJournal(ctx)
	}
	return src.closeOnError(err)
}

// speaksForPrimary reports whether src may replace the primary as the source. It must be in contact with the primary,
// and either extend this copy's history, or have discarded that for a primary that is not a peer here. A demotion is no
// extension: the followers of a former primary may have the same history, or none.
func (r *Resync) speaksForPrimary(ctx context.Context, src *Remote) bool {
	if !src.inContact && r.old.Intact {
		return false
	}
	var ours lineage.History
	if r.old.Intact {
		ours = host.HistoryOf(r.old.Store)
	}
	theirs, err := src.fetchHistory(ctx, ours)
	if err != nil || len(theirs.Tags) == 0 {
		return false
	}
	if demoted := theirs.Tags[len(theirs.Tags)-1].Reason == events.TagDemoted; demoted || !r.old.Intact {
		return demoted && !r.old.Intact
	}
	beyond := !slices.ContainsFunc(r.Dir.Peers(), func(p events.PeerAdded) bool { return p.Site == src.primarySite })
	kind := lineage.Compare(ours, theirs).Kind
	rebound := kind == lineage.OtherLife && theirs.ID == r.Dir.Resync.History
	return kind == lineage.Behind || (kind == lineage.Diverged || rebound) && beyond
}

// CheckResumable checks that src has all messages that an interrupted staging copy may contain in part. No journal here
// has them. The primary of that time does, but a site that was promoted since may not.
func (r *Resync) CheckResumable(ctx context.Context, staging *store.Store, src *Remote) error {
	theirs, err := src.fetchHistory(ctx, host.HistoryOf(staging))
	if err != nil {
		return err
	}
	if !follow.CanResumeSync(staging.Tag(), theirs.Tags) {
		return fmt.Errorf("%s has another primary than when its copy was left: %w", r.Dir.Name, follow.ErrStartOver)
	}
	return nil
}
