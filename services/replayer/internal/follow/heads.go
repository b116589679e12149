package follow

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// headPollInterval is how often awaitHead checks for the first head. A source sends one every second.
const headPollInterval = 20 * time.Millisecond

// handleHead records a head for the lag, and acts on what it reports about this copy.
func (s *Session) handleHead(head *events.HeadAdvanced, at time.Time) error {
	s.Status.Primary.recordHead(s.Copy, head, at)
	if before := s.head.Swap(head); head.Confirm && (before == nil || !before.Confirm) {
		s.confirmRequested.notify()
	}
	s.Copy.Tail.Expect(head.Safe)
	if head.Pressed {
		s.Copy.Tail.Hurry()
	}
	if slices.Contains(head.Disconnected, s.Source.Client) {
		return ErrReconnect // registering again returns ErrDisconnected, unless that has changed
	}
	return nil
}

// awaitHead waits for the source's first head if the last session ended because a claim did not arrive. [Inbox.begin]
// needs that head to treat the messages before the claim as safe.
func (s *Session) awaitHead(ctx context.Context) {
	if !s.Bookmark.claimMissed.Swap(false) {
		return
	}
	for ctx.Err() == nil && s.Head() == nil {
		wait.Sleep(ctx, headPollInterval)
	}
}
