package replayer

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// firstSync fills an empty copy, or goes on filling one that was interrupted. A copy
// that is complete needs nothing.
func (f *following) firstSync(ctx context.Context) error {
	if !f.own.unsynced() {
		return nil
	}
	f.standing.enter(Syncing, nil)
	copied, err := f.fill(ctx, nil)
	if err != nil {
		return err
	}
	f.standing.setProgress(nil)
	f.standing.settleFirstSync(ctx, f.own) // there may be nothing to replay
	done := copied.progress(time.Now())
	f.dir.Note(events.SyncEnded, fmt.Sprintf("%d objects, %d bytes", done.Objects, done.Bytes))
	return nil
}

// fill copies every object of a source into a copy that is empty, or was begun to be filled, and returns
// how much that was. old is nil for a first sync.
func (f *following) fill(ctx context.Context, old *donor) (*meter, error) {
	start, err := f.src.start(ctx)
	if err != nil {
		return nil, err
	}
	resumed := f.own.Replica.Syncing()
	if !resumed {
		err = f.beginSync(ctx, start)
	} else if !continues(f.own.Replica.Tag(), start.Tags) {
		err = fmt.Errorf("site %s owns %s in another history than the site where its copying began: %w", f.src.site, f.dir.Name, errStartOver)
	}
	if err != nil {
		return nil, err
	}
	layers := f.own.Replica.Layers()
	if resumed && !f.src.holds(ctx, f.bookmark.hold) {
		if err := start.Continues(layers); err != nil {
			return nil, fmt.Errorf("site %s, since the copying was interrupted: %w: %w", f.src.site, err, errStartOver)
		}
	}
	if old == nil { // a resync that was asked for meanwhile would be the same
		if err := f.own.Replica.SetResynced(f.dir.asked.number); err != nil {
			return nil, err
		}
	}
	f.bookmark.hold = f.src.begin.Hold
	old.trust(host.HistoryOf(f.own.Replica))
	if old == nil {
		f.dir.Note(events.SyncStarted, "from site "+f.src.site)
	}
	run := &copying{replica: f.own.Replica, source: f.src, donor: old, disks: f.dir.Service.Bus}
	if err := run.all(ctx, layers, f.standing.setProgress); err != nil {
		return nil, err
	}
	f.slot.release()
	// Whatever the source dropped while it was copied, it had dropped by now.
	at, err := askSource[api.Status](ctx, f.src, api.DirectoryStatus, api.Nothing{})
	if err != nil {
		return nil, err
	}
	if err := f.own.Replica.EndSync(at.Applied.Position, at.Position.Position); err != nil {
		return nil, err
	}
	// A source that does not hear that lets go by itself, later.
	_, _ = askSource[api.Nothing](ctx, f.src, api.SyncEnd, api.SyncEndRequest{Hold: f.src.begin.Hold})
	return run.meter, nil
}

// beginSync makes an empty copy one that waits for the objects of the source's layers.
func (f *following) beginSync(ctx context.Context, start store.SyncStart) error {
	if f.reporter != nil { // a seated copy is registered at this very site
		if err := f.reporter.reconnected(ctx); err != nil {
			return err
		}
	}
	if err := f.own.Replica.BeginSync(start); err != nil {
		return err
	}
	f.own.Tail.Rebase()
	f.startAt(start.Sequence, start.Mark)
	return nil
}

// startAt notes that the copy ends at a mark, with a message of the source's journal.
func (f *following) startAt(sequence uint64, ends events.Mark) {
	f.bookmark.kept = place{siteID: f.src.siteID, stream: f.src.begin.Stream, sequence: sequence, ends: ends}
}

// continues reports whether a source with these tags is where a first sync may go on that
// began in the tag began. What was copied since then is of that tag's owner; if another
// site has claimed a tag after it, that site may not have had all of it.
func continues(began *events.TagClaimed, tags []events.TagClaimed) bool {
	found := false
	for _, tag := range tags {
		switch {
		case began == nil || tag.Tag > began.Tag && tag.Site != began.Site:
			return false
		case tag.Tag == began.Tag:
			found = tag.Mark.Same(began.Mark)
		}
	}
	return found
}
