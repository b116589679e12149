package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/bus"
	"tidemark/internal/holder"
	"tidemark/internal/tail"
)

// receive takes one message of the source, if it continues what was received before.
func (f *follower) receive(ctx context.Context, own *ownCopy, m bus.Message) error {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	last := own.inbox.last()
	switch {
	case message.Follows(last):
	case last.Same(own.Tail.Marks().Logged):
		return fmt.Errorf("message %d does not continue %v: %w", m.Sequence, last.Position, tail.ErrDiverged)
	default: // what was received and not kept may be lost at the source
		return errLookAgain
	}
	if claim, ok := message.(*events.TagClaimed); ok && claim.Reason == events.TagLost {
		return fmt.Errorf("the primary has given up what its journal had lost, and its images may hold parts of that: %w", errDisconnected)
	}
	if err := f.rate.take(ctx, len(m.Data)); err != nil {
		return err
	}
	err = own.inbox.put(ctx, holder.Message{Decoded: message, Data: m.Data, Sequence: m.Sequence})
	if errors.Is(err, errNoRoomForClaim) {
		f.missed.Store(true)
	}
	return err
}

// keepSafe keeps what the source has reported safe, until the source is no primary any
// more.
func (f *follower) keepSafe(ctx context.Context, own *ownCopy, src *source) error {
	var made time.Time
	if src.journal != nil {
		made, _ = src.journal.Opened()
	}
	for {
		r, err := own.inbox.first(ctx)
		if err != nil {
			return err
		}
		if err := own.Take(ctx, r, f.whileFull); err != nil {
			return err
		}
		f.kept = place{src.peer.Peer, src.begin.Stream, r.Sequence, r.Decoded.Ends(), made}
		own.inbox.drop()
		claim, isClaim := r.Decoded.(*events.TagClaimed)
		if isClaim && claim.Reason == events.TagDemoted && f.followsPrimary() {
			return errLookAgain
		}
	}
}

// keepReceived keeps also what the source has not reported safe.
func (f *follower) keepReceived(ctx context.Context, own *ownCopy) error {
	for {
		r, ok := own.inbox.oldest()
		if !ok {
			return nil
		}
		if err := own.Take(ctx, r, f.whileFull); err != nil {
			return err
		}
		own.inbox.drop()
	}
}

func (f *follower) followsPrimary() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.source != nil && f.source.owns()
}
