package replayer

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
)

// join makes this site known to a source. One whose history has parted from this copy's is
// not told that it is followed: it would keep its journal for nothing.
func (f *finder) join(ctx context.Context, own *ownCopy, src *remote) error {
	f.departures.stop(f.dir.ID, src.siteID)
	if src.begun {
		return src.openOldJournal(ctx)
	}
	err := f.compare(ctx, own, src)
	behind := errors.Is(err, errAhead)
	switch {
	case behind && !f.goesFurther(ctx, own, src):
		err = awaitSource(ctx, err)
	case err == nil, behind:
		if err = f.slot.await(ctx, src.source, own.Replica); err != nil {
			return err
		}
		err = src.register(ctx, own.Tail.Marks().Committed, own.unsynced())
		if errors.Is(err, errDisconnected) && !own.unsynced() {
			err = f.registerAnew(ctx, own, src)
		}
	}
	if err == nil {
		err = src.openOldJournal(ctx)
	}
	if previous := f.Last(); err == nil && previous != nil && previous.siteID != src.siteID {
		f.moveOn(previous)
	}
	return err
}

// resumed is what a source has answered that is registered with again.
type resumed struct {
	directory events.DirectoryID // there
	begin     host.SyncBeginReply
}

// resume registers with the source that was followed last, as long as its history leads through the
// end of this copy's, which it is left to judge: so the questions of how it stands and whether
// it may be followed take one round trip together. nil: they have to be asked one by one.
func (f *finder) resume(ctx context.Context, own *ownCopy, src *remote) *resumed {
	last := f.Last()
	if own == nil || own.unsynced() || last == nil || last.siteID != src.siteID {
		return nil
	}
	tip := host.TipOf(own.Replica)
	if tip == nil {
		return nil
	}
	f.departures.stop(f.dir.ID, src.siteID)
	begin, err := askSource[host.SyncBeginReply](ctx, src.OnSameLink(last.directory), api.SyncBegin, api.SyncBeginRequest{
		Client: src.client, Site: src.clientSite, Mark: own.Tail.Marks().Committed, Tip: tip,
	})
	if err != nil || !begin.Linked || begin.Disconnected {
		return nil
	}
	return &resumed{last.directory, begin}
}

// registerAnew asks a source again that does not have what this copy needs after its last
// checkpoint: after another one it may need less. A journal that begins at its site's own
// first sync can lack what the owner's never did, so only the owner's refusal is final.
func (f *finder) registerAnew(ctx context.Context, own *ownCopy, src *remote) error {
	before := own.Tail.Marks().Committed
	if _, err := own.Tail.Commit(ctx); err != nil {
		return err
	}
	err := errDisconnected
	if after := own.Tail.Marks().Committed; after != before {
		err = src.register(ctx, after, false)
	}
	if errors.Is(err, errDisconnected) && !src.primary {
		return errJournalTooShort
	}
	return err
}

// errJournalTooShort says that a site which follows itself cannot be followed from here.
var errJournalTooShort = errors.New("its journal begins behind what this copy needs, and it is not the primary")
