package follow

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// firstSync fills an empty copy, or resumes an interrupted first sync. It does nothing for a complete copy.
func (s *Session) firstSync(ctx context.Context) error {
	if !s.Copy.Unsynced() {
		return nil
	}
	s.Status.Enter(Syncing, nil)
	copied, err := s.Fill(ctx, nil)
	if err != nil {
		return err
	}
	s.Status.SetProgress(nil)
	s.Status.FinishFirstSync(ctx, s.Copy) // there may be nothing to replay
	done := copied.progress(time.Now())
	s.Dir.Note(events.SyncEnded, fmt.Sprintf("%d objects, %d bytes", done.Objects, done.Bytes))
	return nil
}

// Fill copies all of the source's objects into an empty or partly filled copy, and returns the meter of the transfer.
// old is nil for a first sync.
func (s *Session) Fill(ctx context.Context, old *Donor) (*Meter, error) {
	start, err := s.Source.fetchStart(ctx)
	if err != nil {
		return nil, err
	}
	resumed := s.Copy.Replica.Syncing()
	if !resumed {
		err = s.beginSync(ctx, start)
	} else if !CanResumeSync(s.Copy.Replica.Tag(), start.Tags) {
		err = fmt.Errorf("site %s owns %s in another history than the site where its copying began: %w", s.Source.Site, s.Dir.Name, ErrStartOver)
	}
	if err != nil {
		return nil, err
	}
	layers := s.Copy.Replica.Layers()
	if resumed && !s.Source.renewHold(ctx, s.Bookmark.hold) {
		if err := start.Continues(layers); err != nil {
			return nil, fmt.Errorf("site %s, since the copying was interrupted: %w: %w", s.Source.Site, err, ErrStartOver)
		}
	}
	if old == nil { // this sync also satisfies any resync requested so far
		if err := s.Copy.Replica.SetResynced(s.Dir.Resync.Number); err != nil {
			return nil, err
		}
	}
	s.Bookmark.hold = s.Source.Registration.Hold
	old.setTrustedRange(host.HistoryOf(s.Copy.Replica))
	if old == nil {
		s.Dir.Note(events.SyncStarted, "from site "+s.Source.Site)
	}
	run := &objectCopier{store: s.Copy.Replica, source: s.Source, donor: old, disks: s.Dir.Service.Bus}
	if err := run.run(ctx, layers, s.Status.SetProgress); err != nil {
		return nil, err
	}
	s.Slot.Release()
	// Any layer that the source dropped during the copy was dropped at or before this position.
	at, err := Call[api.Status](ctx, s.Source, api.DirectoryStatus, api.Nothing{})
	if err != nil {
		return nil, err
	}
	if err := s.Copy.Replica.EndSync(at.Applied.Position, at.Position.Position); err != nil {
		return nil, err
	}
	// If this request is lost, the hold expires by itself.
	_, _ = Call[api.Nothing](ctx, s.Source, api.SyncEnd, api.SyncEndRequest{Hold: s.Source.Registration.Hold})
	return run.meter, nil
}

// beginSync prepares an empty copy to receive the objects of the source's layers.
func (s *Session) beginSync(ctx context.Context, start store.SyncStart) error {
	if s.Reporter != nil { // a standby has already registered at this site
		if err := s.Reporter.reconnected(ctx); err != nil {
			return err
		}
	}
	if err := s.Copy.Replica.BeginSync(start); err != nil {
		return err
	}
	s.Copy.Tail.Rebase()
	s.StartAt(start.Sequence, start.Mark)
	return nil
}

// StartAt records that the copy ends at the mark ends, which is at sequence in the source's journal.
func (s *Session) StartAt(sequence uint64, ends events.Mark) {
	s.Bookmark.stored = location{siteID: s.Source.SiteID, stream: s.Source.Registration.Stream, sequence: sequence, ends: ends}
}

// CanResumeSync reports whether a first sync that started in the tag began may resume from a source with these tags.
// The data copied so far comes from that tag's owner. If another site has claimed a later tag, it may not have had all
// of that data.
func CanResumeSync(began *events.TagClaimed, tags []events.TagClaimed) bool {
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
