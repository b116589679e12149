package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// claimWait is how long heads may name a tag whose claim has not come, before the source's
// journal is looked at anew: it may have lost what was read of it and gone on otherwise.
const claimWait = time.Second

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

// read takes the messages of a source's journal. The first one may be what was kept last: it is
// read again to see that the journal is still the same, which takes no round trip of its own.
func (f *following) read(ctx context.Context, from uint64) error {
	again := from == f.src.from.sequence
	err := f.src.journal.Follow(ctx, from, func(m bus.Message) error {
		if !again {
			return f.receive(ctx, m)
		}
		again = false
		if message, err := events.DecodeJournal(m.Data); err != nil || !message.Ends().Same(f.src.from.ends) {
			return errMoved
		}
		return nil
	})
	var gap *bus.GapError
	if again && errors.As(err, &gap) {
		return errMoved
	}
	return err
}

// subscribeHeads listens to a source that does not feed.
func (s *source) subscribeHeads(heads chan *nats.Msg) (*nats.Subscription, error) {
	return s.link.Talk.Conn().ChanSubscribe(events.HeadSubject(s.directory), heads)
}

// openOldJournal opens the journal of a source of the first release, which does not feed.
func (s *source) openOldJournal(ctx context.Context) error {
	if s.begin.Feeds {
		return nil
	}
	return s.openJournal(ctx)
}

// expect opens the journal that was followed last, while the source is asked how it stands:
// over a link each question takes a round trip.
func (b *bookmark) expect(ctx context.Context, src *source) {
	at := b.kept
	if at.siteID != src.siteID || at.made.IsZero() { // or it was fed
		return
	}
	journal, err := src.existingLog(ctx, at.stream)
	if err != nil {
		return // it will be met again, if it matters
	}
	src.journal = journal
	if made, last := journal.Opened(); made.Equal(at.made) && last >= at.sequence {
		src.from = at
	}
}

// whereIn returns the sequence of the message at a source that continues a history which
// ends at mark, or where the one that ends there was when it was kept.
func (b *bookmark) whereIn(ctx context.Context, src *source, mark events.Mark) (uint64, error) {
	if src.from.stream == src.begin.Stream && src.from.ends.Same(mark) && mark != (events.Mark{}) {
		return src.from.sequence, nil // which read finds out
	}
	src.from = place{}
	if at := b.kept; at.sequence > 0 && at.siteID == src.siteID && at.stream == src.begin.Stream && at.ends.Same(mark) && journalHas(ctx, src.journal, at.sequence, at.ends) {
		return at.sequence + 1, nil // where the copying began
	}
	return applier.Find(ctx, src.journal, mark)
}
