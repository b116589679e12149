package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// receive takes one message of the source, if it continues what was received before.
func (f *following) receive(ctx context.Context, m bus.Message) error {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	last := f.own.inbox.last()
	switch {
	case message.Follows(last):
	case last.Same(f.own.Tail.Marks().Logged):
		return fmt.Errorf("message %d does not continue %v: %w", m.Sequence, last.Position, applier.ErrDiverged)
	default: // what was received and not kept may be lost at the source
		return errLookAgain
	}
	if claim, ok := message.(*events.TagClaimed); ok && claim.Reason == events.TagLost {
		return fmt.Errorf("the primary has given up what its journal had lost, and its images may hold parts of that: %w", errDisconnected)
	}
	if err := f.src.rate.take(ctx, len(m.Data)); err != nil {
		return err
	}
	err = f.own.inbox.put(ctx, host.Message{Decoded: message, Data: m.Data, Sequence: m.Sequence})
	if errors.Is(err, errNoRoomForClaim) {
		f.bookmark.missed.Store(true)
	}
	return err
}

// keepSafe keeps what the source has reported safe, until the source is no primary any
// more.
func (f *following) keepSafe(ctx context.Context) error {
	var made time.Time
	if f.src.journal != nil {
		made, _ = f.src.journal.Opened()
	}
	for {
		r, err := f.own.inbox.first(ctx)
		if err != nil {
			return err
		}
		if err := f.own.keep(ctx, r, f.standing.whileFull); err != nil {
			return err
		}
		f.bookmark.kept = place{f.src.siteID, f.src.begin.Stream, r.Sequence, r.Decoded.Ends(), made}
		f.syncForSource()
		claim, isClaim := r.Decoded.(*events.TagClaimed)
		if isClaim && claim.Reason == events.TagDemoted && f.src.owns() {
			return errLookAgain
		}
	}
}
