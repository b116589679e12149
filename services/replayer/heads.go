package replayer

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/beat"
	"tidemark/internal/fault"
)

// silenceMax is how long no head may come from a source that sends one every second, beyond what
// an answer takes over the link.
const silenceMax = 3 * time.Second

// claimWait is how long heads may name a tag whose claim has not come, before the source's
// journal is looked at anew: it may have lost what was read of it and gone on otherwise.
const claimWait = time.Second

// headWait is how often a first head is looked for; a source sends one every second.
const headWait = 20 * time.Millisecond

// hear takes the heads of a source of the first release, which sends one of each directory every
// second: how far it is logged, for the lag, and how far it is safe, which allows applying.
func (f *follower) hear(ctx context.Context, own *ownCopy, src *source) error {
	heads := make(chan *nats.Msg, 64)
	sub, err := src.link.Talk.Conn().ChanSubscribe(events.HeadSubject(src.directory), heads)
	if err != nil {
		return fmt.Errorf("listen to heads: %w", err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	patience := func() time.Duration { return silenceMax + tripsMax*src.link.Window.Trip() }
	quiet := time.NewTimer(patience())
	defer quiet.Stop()
	for {
		select {
		case msg := <-heads:
			quiet.Reset(patience())
			if err := f.takeHead(own, src, msg.Data); err != nil {
				return err
			}
		case <-quiet.C:
			return fmt.Errorf("nothing was heard from site %s for %s: %w", src.peer.Site, silenceMax, errLost)
		case <-src.ended.Done():
			return fmt.Errorf("site %s: %w", src.peer.Site, errLost)
		case <-ctx.Done():
			return nil
		}
	}
}

func (f *follower) takeHead(own *ownCopy, src *source, data []byte) error {
	fact, err := events.Unmarshal(data)
	if err != nil {
		return fmt.Errorf("head of the source: %w", err)
	}
	head, ok := fact.(*events.HeadAdvanced)
	if !ok {
		return fault.New(fault.Corrupt, "the source sent a %s for a head", fact.Kind())
	}
	if err := f.heardHead(own, src, head, time.Now()); err != nil {
		return err
	}
	if !f.isReading() || !own.inbox.allow(head.Safe.Position) {
		f.aheadSince = time.Time{}
		return nil
	}
	if f.aheadSince.IsZero() {
		f.aheadSince = time.Now()
	}
	if time.Since(f.aheadSince) > claimWait {
		f.aheadSince = time.Time{}
		f.missed.Store(true)
		return errLookAgain
	}
	return nil
}

// heardHead takes what a head says of lag, and of this copy.
func (f *follower) heardHead(own *ownCopy, src *source, head *events.HeadAdvanced, at time.Time) error {
	f.noteHead(own, head, at)
	if head.Pressed {
		own.Tail.Hurry()
	}
	if slices.Contains(head.Disconnected, f.clientAt(src)) {
		return errLookAgain // and be told so when registering, unless that has changed
	}
	return nil
}

// awaitHead waits for the first head of a source if the last reading ended because a claim
// did not come: of what stands before that, begin must know that it is safe.
func (f *follower) awaitHead(ctx context.Context) {
	if !f.missed.Swap(false) {
		return
	}
	for ctx.Err() == nil && !f.hasHead() {
		beat.Sleep(ctx, headWait)
	}
}

func (f *follower) hasHead() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.unread != nil
}

// headSince returns what is known of the source, if it was heard since a moment; nil: not yet.
func (f *follower) headSince(moment time.Time) *events.HeadAdvanced {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lastSaid().Before(moment) {
		return nil
	}
	return f.head
}

// setReading says whether the source's journal is being read: what it calls safe is of the
// history that is. It returns the newest head of this source, nil if there was none yet.
func (f *follower) setReading(on bool) *events.HeadAdvanced {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reading = on; !on {
		f.unread = nil
	}
	return f.unread
}

func (f *follower) isReading() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reading
}

func (f *follower) noteHead(own *ownCopy, head *events.HeadAdvanced, at time.Time) {
	origin, heard := heardOf(head, at)
	applied := own.Tail.Marks().Applied.Position
	level := applied >= origin.Logged.Position
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.head != nil && applied >= f.head.Logged.Position { // and was as long as nothing else was told
		f.level = later(f.level, f.lastSaid())
	}
	echo := f.isEcho(head)
	if echo {
		f.keepStill()
	}
	f.toldAt, f.unread, f.echo = at, head, echo
	if echo {
		return
	}
	if f.head != nil && heard.Before(f.headAt) && f.head.At != 0 {
		return // it was heard later from another site
	}
	f.head, f.headAt = origin, heard
	if f.source != nil {
		f.headOf = f.source.peer.Site
		f.named = cmp.Or(f.primary(), f.named)
	}
	if level {
		f.level = heard
	}
}
