package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/store/lineage"
	"tidemark/services/replayer/internal/follow"
)

// errRewound means that the copy has dropped unused claims, and must be reopened with an empty journal.
var errRewound = errors.New("the copy was rewound")

// claimsError means that a copy can follow a source only if it drops its claims after a mark. No entries follow those
// claims.
type claimsError struct{ after events.Mark }

// Error implements error.
func (e *claimsError) Error() string {
	return fmt.Sprintf("this copy has claims without entries after %v that are not in the source's history", e.after.Position)
}

// compare fetches the history of the source src, and returns an error if the copy own cannot follow it as it is. A nil
// result proves nothing, because the session still checks each message. The errors mean:
//
//   - [*follow.SplitError]: the histories have diverged.
//   - [*claimsError]: the copy must first drop claims that no entries follow.
//   - errAhead or, after a pause, [follow.ErrReconnect]: the source has to catch up or change first.
//   - errOverruled: the source has a history that a forced promotion has given up.
//   - errJournalTooShort or [applier.ErrTrimmed]: the source keeps too little history to decide.
//   - [follow.ErrOtherDirectory]: the source has an unrelated directory of the same name.
func (s *Selector) compare(ctx context.Context, own *follow.Copy, src *Remote) error {
	if own.Unsynced() {
		return nil
	}
	theirs := src.remoteCopy()
	reqCtx, cancel := src.RequestContext(ctx, s.Dir.Timeouts.Request)
	defer cancel()
	local := host.HistoryOf(own.Store)
	remote, err := theirs.History(reqCtx, local)
	switch {
	case rpc.IsNoResponder(err):
		// The directory has no host at the source. The caller next registers the copy there, and gets the error then.
		return nil
	case err != nil:
		return err
	}

	relation := lineage.Compare(local, remote)
	// givenUp means that there are other peers to choose from, that this source follows no primary, and that this
	// copy's history has left the source's history by a forced promotion.
	givenUp := src.hasRivals && src.authority() == lineage.Isolated && overruled(relation, remote, src.SiteID)
	switch lineage.Decide(local, remote, relation, src.authority()) {
	case lineage.Rewind:
		if givenUp {
			return errOverruled
		}
		claims := &claimsError{relation.Common}
		if relation.Kind == lineage.Ahead {
			return fmt.Errorf("%w: %w", errAhead, claims)
		}
		return claims
	case lineage.SplitBrain:
		// It is the source that needs a resync then. So the source's site reports the split brain, and this copy does not.
		if givenUp && local.End.Position > remote.End.Position {
			return errOverruled
		}
		return &follow.SplitError{Split: s.divergence(own, src, local, remote).Describe(reqCtx, theirs)}
	case lineage.Forgotten:
		if !src.primary { // the primary may still keep the history that this replica lacks
			return errJournalTooShort
		}
		return fmt.Errorf("site %s keeps too little of its history to tell whether this copy, at %v, belongs to it: %w",
			src.Site, local.End.Position, applier.ErrTrimmed)
	case lineage.Foreign:
		return s.otherDirectoryError(src.Site)
	case lineage.Await:
		if relation.Kind == lineage.Ahead {
			return errAhead
		}
		wait.Sleep(ctx, follow.LaggingSourceDelay)
		return follow.ErrReconnect
	case lineage.Follow:
	}
	return nil
}

// errOverruled means that a source is no reason to drop claims, or to stop following. See [overruled].
var errOverruled = errors.New("it follows no primary, and has a history that a forced promotion has given up")

// overruled reports whether another site merely has an old history that a forced promotion has given up. r relates this
// copy's history to theirs, the history at the site with the given UUID. The part that only this copy has must contain
// a forced promotion, and the site must not have made the last claim of its own history.
//
// Such a site is no reason to turn back. During a switch no site is primary, and adopting the old history then would
// undo the operator's choice.
func overruled(r lineage.Relation, theirs lineage.History, site string) bool {
	forced := slices.ContainsFunc(r.Ours.Tags, func(t events.TagClaimed) bool { return t.Reason == events.TagForced })
	return forced && len(theirs.Tags) > 0 && theirs.Tags[len(theirs.Tags)-1].Site != site
}

// otherSites returns the known sites other than src that have a copy: the followers of this site, and the source's
// primary.
func (s *Selector) otherSites(src *Remote) []events.PeerAdded {
	primary := s.Status.Primary.Site()
	followers := s.Dir.Service.Followers.Others(s.Dir.ID)
	return slices.DeleteFunc(s.Dir.Peers(), func(p events.PeerAdded) bool {
		follows := slices.ContainsFunc(followers, func(c events.PositionCommitted) bool { return c.Site == p.Peer })
		hasCopy := follows || p.Site == primary
		return p.Peer == src.SiteID || !hasCopy
	})
}

// errAhead means that a source has applied less of the shared history than this copy.
var errAhead = errors.New("the source has to catch up")

// awaitSource decides what to do when both the source's copy and its journal end before this copy does. aheadErr is the
// error with which the comparison of the histories reported that. If aheadErr says that the source will never get this
// copy's last claims, awaitSource returns that [*claimsError], so that the claims are dropped. Otherwise it gives the
// source some time to catch up, and returns [follow.ErrReconnect].
func awaitSource(ctx context.Context, aheadErr error) error {
	if claims, ok := errors.AsType[*claimsError](aheadErr); ok {
		return claims
	}
	wait.Sleep(ctx, follow.LaggingSourceDelay)
	return follow.ErrReconnect
}

// journalCovers reports whether a source's journal reaches this copy's logged mark, even if the source has not applied
// that far.
func (s *Selector) journalCovers(ctx context.Context, own *follow.Copy, src *Remote) bool {
	reqCtx, cancel := src.RequestContext(ctx, s.Dir.Timeouts.Request)
	defer cancel()
	journal, err := src.ReadJournal(reqCtx, events.JournalStream(src.Peer.There(s.Dir.Name), src.Directory))
	if err != nil {
		return false
	}
	last, err := applier.MessageEndingAt(reqCtx, journal, own.Applier.Marks().Logged)
	return err == nil && last != nil
}

// rewind drops the claims at the end of this copy's history, back to the mark to, which the source's history shares. No
// entry follows those claims, so no data is lost. On success it returns errRewound, which makes the follower reopen the
// copy. It refuses to rewind to the middle of a run (a write of several entries), because the claim after it has voided
// that run.
func (s *Selector) rewind(ctx context.Context, own *follow.Copy, to events.Mark) error {
	if err := own.Applier.Drain(ctx); err != nil {
		return err
	}
	if marks := own.Applier.Marks(); !marks.Applied.Same(marks.Logged) {
		return fmt.Errorf("a change is incomplete at %v: %w", marks.Logged.Position, applier.ErrDiverged)
	}
	last, err := applier.MessageEndingAt(ctx, own.Journal, to)
	if err != nil {
		return fmt.Errorf("read the message at %v before rewinding: %w", to.Position, err)
	}
	if batch, ok := last.(*events.Batch); ok && batch.Open() {
		return fmt.Errorf("a change was interrupted at %v: %w", to.Position, applier.ErrDiverged)
	}
	if last != nil {
		to = last.Ends() // the same mark, with its time
	}
	if _, err := own.Applier.Commit(ctx); err != nil {
		return err
	}
	if err := checkJournalReplaceable(ctx, s.Dir); err != nil {
		return err
	}
	if err := own.Store.Rewind(to); err != nil {
		return err
	}
	s.Dir.Log.Info("dropped claims without entries to follow the primary", "position", to.Position.String())
	return errRewound
}

// A name does not identify a directory, because each site may have created its own. The history ID does. A copy that
// has data is compared with each source (see compare). The following code is for a copy that is to be filled, where an
// operator may be discarding everything that was there before.

// Binding identifies the directory from which a copy is to be filled.
type Binding struct {
	filling bool   // false if the copy has data
	empty   bool   // there is no complete copy that could be promoted
	history string // empty means any, provided that all sites that reply have the same
	owner   string // UUID of the site that owns the last tag of a copy with data, if any does
}

// excludes reports whether history belongs to a different directory than the one bound.
func (b Binding) excludes(history string) bool {
	return b.history != "" && history != "" && history != b.history
}

// fillBinding returns which directory a copy that is to be filled must come from, since peers may have unrelated
// directories of the same name. The directory is identified by the history ID that came with the acquire, or else by
// that of old. old is the copy that is replaced, or nil.
func (s *Selector) fillBinding(old *store.Store) Binding {
	b := Binding{filling: true, empty: old == nil || follow.Unsynced(old), history: s.Dir.Resync.History}
	if b.history == "" && old != nil {
		b.history = old.Identity().History
	}
	return b
}

// bindingOf returns what the choice of a source must know about an open copy. For a copy that is still to be filled,
// that is the directory to fill it from. For a copy with data, it is the site that made its last claim, unless that
// claim is a demotion.
func (s *Selector) bindingOf(own *follow.Copy) Binding {
	if own.Unsynced() {
		return s.fillBinding(own.Store)
	}
	if tag := own.Store.Tag(); tag != nil && tag.Reason != events.TagDemoted {
		return Binding{owner: tag.Site}
	}
	return Binding{}
}

// siteHistory is the history ID of the directory with the followed name at another site.
type siteHistory struct{ site, history string }

// sameDirectory reports whether src has the same directory as this copy, or either ID is unknown.
func (s *Selector) sameDirectory(ctx context.Context, src *Remote) bool {
	own := s.Status.Copy()
	if own == nil {
		return true
	}
	remote := src.fetchHistoryID(ctx, s.Dir.Log)
	local := own.Store.Identity().History
	return remote == "" || local == "" || remote == local
}

// otherDirectoryError reports that site has a different directory of this name, with the command to follow that one.
func (s *Selector) otherDirectoryError(site string) error {
	return hints.Errorf("%w; `%s` follows the one at site %s instead, and keeps what is here",
		follow.ErrOtherDirectory, s.Dir.Here().Step("mirror", "resync", "--from", site, s.Dir.Name.String()), site)
}

// unambiguous returns chosen, the source for filling a copy, if it is clear which directory is meant. histories has the
// history ID that each answering site has under the directory's name. If those IDs differ and b names no history, the
// sites have unrelated directories and an operator must choose. unambiguous then closes chosen and returns an error.
func (s *Selector) unambiguous(chosen *Remote, b Binding, histories []siteHistory) (*Remote, error) {
	histories = slices.DeleteFunc(histories, func(n siteHistory) bool { return n.history == "" })
	differing := slices.IndexFunc(histories, func(n siteHistory) bool { return n.history != histories[0].history })
	if b.history != "" || differing < 0 {
		return chosen, nil
	}
	chosen.Close()
	first, other := histories[0].site, histories[differing].site
	followFirst := s.Dir.Here().Step("mirror", "resync", "--from", first, s.Dir.Name.String())
	return nil, hints.Fault(fault.Busy, "sites %s and %s have different directories of this name; `%s` follows the one at site %s",
		first, other, followFirst, first)
}

// divergence returns the split brain between a copy and a source that have these histories.
func (s *Selector) divergence(own *follow.Copy, src *Remote, local, remote lineage.History) host.SplitBrain {
	return host.SplitBrain{
		Self: s.Dir.Service.Node, Others: s.otherSites(src), Name: s.Dir.Name, Store: own.Store, Journal: own.Journal,
		Ours: local, Theirs: remote, TheirsPrimary: src.primary, Relation: lineage.Compare(local, remote),
	}
}
