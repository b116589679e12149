package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/beat"
	"tidemark/internal/bus"
	"tidemark/internal/fault"
	"tidemark/internal/replica"
	"tidemark/internal/tail"
)

// admitAge is how often a source is asked whether it may still be followed, and admitCalm how often one
// that feeds is.
const (
	admitAge  = 3 * time.Second
	admitCalm = 5 * time.Minute
)

// behindWait is how long a source that is behind this copy is given to catch up before
// the peers are asked again.
const behindWait = 500 * time.Millisecond

// errLookAgain ends a following that must be set up anew, without anything being wrong.
var errLookAgain = errors.New("the source is to be looked for again")

// follow follows one source until ctx ends, the link is lost, or the histories part.
func (f *follower) follow(ctx context.Context, own *ownCopy) error {
	src, err := f.findSource(ctx, own)
	if err != nil {
		return err
	}
	defer src.close()
	f.setSource(src)
	return f.attend(ctx, own, src, func(ctx context.Context) error { return f.copyAndRead(ctx, own, src) })
}

// attend hears a source, and watches over the connections to it, while a copy takes from it.
func (f *follower) attend(ctx context.Context, own *ownCopy, src *source, take func(context.Context) error) error {
	f.setReading(false)
	group, inner := errgroup.WithContext(ctx)
	// What waits for an answer of the source, over a link that may be dead, ends with it.
	defer context.AfterFunc(inner, src.close)()
	if src.begin.Feeds {
		group.Go(func() error { return f.hearFeed(inner, own, src) })
	} else {
		group.Go(func() error { return f.hear(inner, own, src) })
	}
	group.Go(func() error { return f.keepAsking(inner, src) })
	group.Go(func() error { return f.keepPeer(inner, src) })
	group.Go(func() error { return f.keepHead(inner) })
	group.Go(func() error { return take(inner) })
	return group.Wait()
}

// copyAndRead makes the copy complete, and then follows the source's journal.
func (f *follower) copyAndRead(ctx context.Context, own *ownCopy, src *source) error {
	if err := f.firstSync(ctx, own, src); err != nil {
		return fmt.Errorf("first sync from site %s: %w", src.peer.Site, err)
	}
	read, err := f.reader(ctx, own, src)
	if errors.Is(err, tail.ErrAhead) && !src.primary && isPrefix(ctx, err, src, own.Journal) {
		beat.Sleep(ctx, behindWait) // it has to catch up with us, not we with it
		return errLookAgain
	}
	if err != nil {
		return fmt.Errorf("journal at site %s: %w", src.peer.Site, err)
	}
	if f.service.settings(f.dir.ID).AutoResync { // what a resync by itself had prepared is not wanted any more
		if err := replica.Drop(f.service.deps.FS, f.dir.Folder()); err != nil {
			return err
		}
	}
	f.enter(Replaying, nil)
	f.resolved(ctx, src.peer.Site)
	f.dir.Log.Info("following", "site", src.peer.Site, "position", own.Tail.Marks().Logged.Position.String())
	return f.carry(ctx, own, src, read)
}

// reader finds where a source's journal continues this copy's, and returns what reads it from
// there. Errors are those of [tail.Find].
func (f *follower) reader(ctx context.Context, own *ownCopy, src *source) (func(context.Context) error, error) {
	mark := own.Tail.Marks().Logged
	if src.begin.Feeds {
		journal, err := f.openJournalFeed(ctx, src, mark)
		return func(ctx context.Context) error { return f.readFeed(ctx, own, src, journal) }, err
	}
	from, err := f.whereIn(ctx, src, mark)
	return func(ctx context.Context) error { return f.read(ctx, own, src, from) }, err
}

// carry takes what a source's journal holds from a message on, and what comes, until ctx
// ends, the link is lost, or the histories part.
func (f *follower) carry(ctx context.Context, own *ownCopy, src *source, read func(context.Context) error) error {
	f.awaitHead(ctx)
	own.inbox.reset(own.Tail.Marks().Logged)
	if head := f.setReading(true); head != nil {
		own.inbox.begin(head.Safe.Position)
	}
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return f.keepSafe(inner, own, src) })
	group.Go(func() error { return f.seekBetter(inner, src) })
	if !own.Borrowed() {
		group.Go(func() error { return f.keepTold(inner, own, src) })
	}
	group.Go(func() error { return read(inner) })
	err := group.Wait()
	if errors.Is(err, errMoved) {
		f.kept = place{}
	}
	return err
}

// errMoved says that a source's journal does not go on where it was followed last.
var errMoved = fmt.Errorf("the journal there is another than before: %w", errLookAgain)

// read takes the messages of a source's journal. The first one may be what was kept last: it is
// read again to see that the journal is still the same, which takes no round trip of its own.
func (f *follower) read(ctx context.Context, own *ownCopy, src *source, from uint64) error {
	again := from == src.from.sequence
	err := src.journal.Follow(ctx, from, func(m bus.Message) error {
		if !again {
			return f.receive(ctx, own, m)
		}
		again = false
		if message, err := events.DecodeJournal(m.Data); err != nil || !message.Ends().Same(src.from.ends) {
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

// place is where a message stands in a source's journal.
type place struct {
	peer, stream string
	sequence     uint64
	ends         events.Mark
	made         time.Time // when the stream was; zero: not known
}

// expect opens the journal that was followed last, while the source is asked how it stands:
// over a link each question takes a round trip.
func (f *follower) expect(ctx context.Context, src *source) {
	at := f.kept
	if at.peer != src.peer.Peer || at.made.IsZero() { // or it was fed
		return
	}
	ctx, cancel := src.during(ctx, askTime)
	defer cancel()
	journal, err := src.link.Bulk.ExistingLog(ctx, at.stream)
	if err != nil {
		return // it will be met again, if it matters
	}
	src.journal = journal
	if made, last := journal.Opened(); made.Equal(at.made) && last >= at.sequence {
		src.from = at
	}
}

// in reports whether a journal has the place.
func (p place) in(ctx context.Context, journal *bus.Log) bool {
	m, err := journal.Get(ctx, p.sequence)
	if err != nil {
		return false
	}
	message, err := events.DecodeJournal(m.Data)
	return err == nil && message.Ends().Same(p.ends)
}

// whereIn returns the sequence of the message at a source that continues a history which
// ends at mark, or where the one that ends there was when it was kept.
func (f *follower) whereIn(ctx context.Context, src *source, mark events.Mark) (uint64, error) {
	if src.from.stream == src.begin.Stream && src.from.ends.Same(mark) && mark != (events.Mark{}) {
		return src.from.sequence, nil // which read finds out
	}
	src.from = place{}
	if at := f.kept; at.sequence > 0 && at.peer == src.peer.Peer && at.stream == src.begin.Stream && at.ends.Same(mark) && at.in(ctx, src.journal) {
		return at.sequence + 1, nil // where the copying began
	}
	return tail.Find(ctx, src.journal, mark)
}

// isPrefix reports whether a source's journal, of which why says that it is shorter, ends where
// another one goes on. Only then is a copy that is ahead of a source not parted from it.
func isPrefix(ctx context.Context, why error, src *source, long *bus.Log) bool {
	if shorter := (*shorterError)(nil); errors.As(why, &shorter) {
		_, err := tail.Find(ctx, long, shorter.theirs)
		return err == nil
	}
	short := src.journal
	state, err := short.State(ctx)
	if err != nil || state.Last < state.First {
		return false
	}
	last, err := short.Get(ctx, state.Last)
	if err != nil {
		return false
	}
	message, err := events.DecodeJournal(last.Data)
	if err != nil {
		return false
	}
	_, err = tail.Find(ctx, long, message.Ends())
	return err == nil
}

// keepAsking asks the source now and then whether this site may still follow, until it
// may not. A source that does not answer is left to hear. One that is not ready is asked once
// more: it may only be ending, and another holder of the directory follows it. One that feeds says itself
// when that changes, and is asked only in case its word was lost.
func (f *follower) keepAsking(ctx context.Context, src *source) error {
	calm := admitAge
	if src.begin.Feeds {
		calm = admitCalm
	}
	for age, again := admitAge, false; ; {
		beat.Sleep(ctx, beat.Until(age))
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end of ctx is how it ends
		}
		check, err := askSource[api.SyncCheckReply](ctx, src, api.SyncCheck,
			api.SyncCheckRequest{Client: f.clientAt(src), Site: f.siteAt(src)})
		if check.Disconnected && src.begin.Feeds {
			return errLookAgain // as when a head says so
		}
		if check.Disconnected {
			return fmt.Errorf("site %s: %w", src.peer.Site, errDisconnected)
		}
		switch code := fault.CodeOf(err); {
		case code == fault.NotReady && !again:
			age, again = behindWait, true
		case err != nil && code != fault.Timeout && !(code == fault.NotReady && src.begin.Feeds):
			return fmt.Errorf("site %s: %w", src.peer.Site, err)
		default:
			age, again = calm, false
		}
	}
}
