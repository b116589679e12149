package replayer

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// headWait is how often a first head is looked for; a source sends one every second.
const headWait = 20 * time.Millisecond

// heardHead takes what a head says of lag, and of this copy.
func (f *following) heardHead(head *events.HeadAdvanced, at time.Time) error {
	f.standing.hearing.noteHead(f.own, head, at)
	if before := f.head.Swap(head); head.Confirm && (before == nil || !before.Confirm) {
		f.asked.send()
	}
	f.own.Tail.Expect(head.Safe)
	if head.Pressed {
		f.own.Tail.Hurry()
	}
	if slices.Contains(head.Disconnected, f.src.client) {
		return errLookAgain // and be told so when registering, unless that has changed
	}
	return nil
}

// awaitHead waits for the first head of a source if the last reading ended because a claim
// did not come: of what stands before that, begin must know that it is safe.
func (f *following) awaitHead(ctx context.Context) {
	if !f.bookmark.missed.Swap(false) {
		return
	}
	for ctx.Err() == nil && f.Head() == nil {
		wait.Sleep(ctx, headWait)
	}
}
