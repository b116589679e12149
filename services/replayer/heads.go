package replayer

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// claimWait is how long heads may name a tag whose claim has not come, before the source's
// journal is looked at anew: it may have lost what was read of it and gone on otherwise.
const claimWait = time.Second

// headWait is how often a first head is looked for; a source sends one every second.
const headWait = 20 * time.Millisecond

// hear takes the heads of a source of the first release, which sends one of each directory every
// second: how far it is logged, for the lag, and how far it is safe, which allows applying.
func (f *following) hear(ctx context.Context) error {
	heads := make(chan *nats.Msg, 64)
	sub, err := f.src.subscribeHeads(heads)
	if err != nil {
		return fmt.Errorf("listen to heads: %w", err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	quiet := time.NewTimer(f.src.patience(f.src.timeouts.SourceSilence))
	defer quiet.Stop()
	for {
		select {
		case msg := <-heads:
			quiet.Reset(f.src.patience(f.src.timeouts.SourceSilence))
			if err := f.takeHead(msg.Data); err != nil {
				return err
			}
		case <-quiet.C:
			return fmt.Errorf("nothing was heard from site %s for %s: %w", f.src.site, f.src.timeouts.SourceSilence, errLost)
		case <-f.src.ended.Done():
			return fmt.Errorf("site %s: %w", f.src.site, errLost)
		case <-ctx.Done():
			return nil
		}
	}
}

func (f *following) takeHead(data []byte) error {
	fact, err := events.Unmarshal(data)
	if err != nil {
		return fmt.Errorf("head of the source: %w", err)
	}
	head, ok := fact.(*events.HeadAdvanced)
	if !ok {
		return fault.New(fault.Corrupt, "the source sent a %s for a head", fact.Kind())
	}
	if err := f.heardHead(head, time.Now()); err != nil {
		return err
	}
	if !f.reading.Load() || !f.own.inbox.allow(head.Safe.Position) {
		f.bookmark.aheadSince = time.Time{}
		return nil
	}
	if f.bookmark.aheadSince.IsZero() {
		f.bookmark.aheadSince = time.Now()
	}
	if time.Since(f.bookmark.aheadSince) > claimWait {
		f.bookmark.aheadSince = time.Time{}
		f.bookmark.missed.Store(true)
		return errLookAgain
	}
	return nil
}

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
	for ctx.Err() == nil && f.head.Load() == nil {
		wait.Sleep(ctx, headWait)
	}
}
