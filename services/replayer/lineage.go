package replayer

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/store/lineage"
)

// errRewound says that the copy has given up claims that nobody needs, and is to be opened
// again with an empty journal.
var errRewound = errors.New("the copy was rewound")

// claimsError says that a copy can follow a source only if it gives up the claims behind a
// mark, which no entry follows.
type claimsError struct{ behind events.Mark }

// Error implements error.
func (e *claimsError) Error() string {
	return fmt.Sprintf("tags that this copy has behind %v, and that no entry follows, are not of its history", e.behind.Position)
}

// compare asks a source for its history before it is followed, and says what stands against
// that: a [*splitError], a [*claimsError], [applier.ErrTrimmed] or errOtherLife. A history that is not known to have parted is for the journal to check,
// message by message.
func (f *finder) compare(ctx context.Context, own *ownCopy, src *remote) error {
	if own.unsynced() {
		return nil
	}
	at := src.holding()
	asking, cancel := src.during(ctx, f.dir.timeouts.Request)
	defer cancel()
	ours := host.HistoryOf(own.Replica)
	theirs, err := at.History(asking, ours)
	switch {
	case rpc.Nobody(err): // nobody holds it there: registering will tell
		return nil
	case err != nil:
		return err
	}
	relation := lineage.Compare(ours, theirs)
	switch lineage.Decide(ours, theirs, relation, src.authority()) {
	case lineage.GiveUp:
		claims := &claimsError{relation.Common}
		if relation.Kind == lineage.Ahead {
			return fmt.Errorf("%w: %w", errAhead, claims)
		}
		return claims
	case lineage.Parted:
		parting := host.Parting{
			Self: f.dir.Service.Node, Others: f.othersThan(src), Name: f.dir.Name, Replica: own.Replica, Journal: own.Journal,
			Ours: ours, Theirs: theirs, TheirsPrimary: src.primary, Relation: relation,
		}
		return &splitError{split: parting.Describe(asking, at)}
	case lineage.Forgotten:
		if !src.primary { // only the owner's word is final
			return errJournalTooShort
		}
		return fmt.Errorf("site %s keeps too little of its history to tell whether this copy, at %v, is of it: %w",
			src.site, ours.End.Position, applier.ErrTrimmed)
	case lineage.Foreign:
		return f.another(src.site)
	case lineage.Await:
		if relation.Kind == lineage.Ahead {
			return errAhead
		}
		wait.Sleep(ctx, behindWait)
		return errLookAgain
	case lineage.Follow:
	}
	return nil
}

// othersThan are the sites besides a source that have a copy, as far as they are known here: who
// follows this one, and the primary that the source follows.
func (f *finder) othersThan(src *remote) []events.PeerAdded {
	primary := f.standing.hearing.Site()
	clients := f.dir.Service.Clients.Others(f.dir.ID)
	return slices.DeleteFunc(f.dir.peers(), func(p events.PeerAdded) bool {
		follows := slices.ContainsFunc(clients, func(c events.PositionCommitted) bool { return c.Site == p.Peer })
		return p.Peer == src.siteID || !follows && p.Site != primary
	})
}

// errAhead says that a source has applied less of this copy's history than this copy.
var errAhead = errors.New("the source has to catch up")

// awaitSource says what becomes of a source that has applied less than this copy (why), and whose
// journal goes no further. It is not told that it is followed: it has to catch up, and is given a
// moment, or it never gets the claims that this copy has (a [*claimsError]).
func awaitSource(ctx context.Context, why error) error {
	if claims := (*claimsError)(nil); errors.As(why, &claims) {
		return claims
	}
	wait.Sleep(ctx, behindWait)
	return errLookAgain
}

// goesFurther reports whether a source's journal has all that this copy's has, also what the
// source holds back.
func (f *finder) goesFurther(ctx context.Context, own *ownCopy, src *remote) bool {
	asking, cancel := src.during(ctx, f.dir.timeouts.Request)
	defer cancel()
	journal, err := src.link.Bulk.ExistingLog(asking, events.JournalStream(src.peer.There(f.dir.Name), src.directory))
	if err != nil {
		return false
	}
	last, err := applier.Ending(asking, journal, own.Tail.Marks().Logged)
	return err == nil && last != nil
}

// rewind gives up the claims of this site behind a common mark: no entry followed them, so
// nothing is lost. A mark inside of a change that spans messages is none to rewind to,
// because what was claimed has made that change void.
func (f *finder) rewind(ctx context.Context, own *ownCopy, to events.Mark) error {
	if err := own.Tail.Drain(ctx); err != nil {
		return err
	}
	if marks := own.Tail.Marks(); !marks.Applied.Same(marks.Logged) {
		return fmt.Errorf("a change is incomplete at %v: %w", marks.Logged.Position, applier.ErrDiverged)
	}
	last, err := applier.Ending(ctx, own.Journal, to)
	if err != nil {
		return fmt.Errorf("look at %v before rewinding: %w", to.Position, err)
	}
	if batch, ok := last.(*events.Batch); ok && batch.Open() {
		return fmt.Errorf("a change was interrupted at %v: %w", to.Position, applier.ErrDiverged)
	}
	if last != nil {
		to = last.Ends() // with its time
	}
	if _, err := own.Tail.Commit(ctx); err != nil {
		return err
	}
	if err := own.Replica.Rewind(to); err != nil {
		return err
	}
	f.dir.Log.Info("claims without entries are given up, to follow the primary", "position", to.Position.String())
	return errRewound
}
