package replayer

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// behindWait is how long a source that is behind this copy is given to catch up before
// the peers are asked again.
const behindWait = 500 * time.Millisecond

// following is one copy that follows one source. It ends with the first failure. It does not know where the
// source is, or how it was chosen.
type following struct {
	Parts

	bookmark *bookmark

	own   *ownCopy
	src   *source // where the copy is registered
	terms terms

	// reading is set once the source's journal is read, after what had to be copied: only then may a head allow
	// what is in the inbox. carry sets it and then loads head; hearing does the reverse. So no head is missed.
	reading atomic.Bool
	head    atomic.Pointer[events.HeadAdvanced] // the source's newest; nil: none has come
	asked   nudge                               // a head asks for confirmations, and the one before did not
}

// terms let whoever chose a source end its following, by returning an error. Both return when ctx ends, if not before.
type terms struct {
	whileWanted func(ctx context.Context) error // runs all the time
	whileBest   func(ctx context.Context) error // runs while the journal is read, so it interrupts no first sync
}

// Head returns the newest head of the source, or nil if none has arrived.
func (f *following) Head() *events.HeadAdvanced { return f.head.Load() }

// run follows until ctx ends, the source is lost, or the histories part.
//
// A journal that does not continue the copy proves no split brain at first: the source may have given up claims, and
// begun a new journal, after the finder compared the histories. So the finder compares them once more.
func (f *following) run(ctx context.Context) error {
	err := f.attend(ctx, f.copyAndRead)
	if !errors.Is(err, applier.ErrDiverged) {
		f.bookmark.mismatch = events.Mark{}
	} else if end := f.own.Tail.Marks().Logged; !end.Same(f.bookmark.mismatch) {
		f.bookmark.mismatch = end
		return fmt.Errorf("%w: %s", errLookAgain, err.Error())
	}
	return err
}

// attend hears the source, and watches over the connections to it, while the copy takes from it.
func (f *following) attend(ctx context.Context, take func(context.Context) error) error {
	group, inner := errgroup.WithContext(ctx)
	// What waits for an answer of the source, over a link that may be dead, ends with it.
	defer context.AfterFunc(inner, f.src.leave)()
	if f.src.begin.Feeds {
		group.Go(func() error { return f.hearFeed(inner) })
	} else {
		group.Go(func() error { return f.hear(inner) })
	}
	group.Go(func() error { return f.keepAsking(inner) })
	group.Go(func() error { return f.terms.whileWanted(inner) })
	group.Go(func() error { return f.standing.hearing.keepHead(inner) })
	group.Go(func() error { return take(inner) })
	return group.Wait()
}

// copyAndRead makes the copy complete, and then follows the source's journal.
func (f *following) copyAndRead(ctx context.Context) error {
	if err := f.firstSync(ctx); err != nil {
		return fmt.Errorf("first sync from site %s: %w", f.src.site, err)
	}
	read, err := f.reader(ctx)
	if errors.Is(err, applier.ErrAhead) && !f.src.owns() && isPrefix(ctx, err, f.src, f.own.Journal) {
		wait.Sleep(ctx, behindWait) // it has to catch up with us, not we with it
		return errLookAgain
	}
	if err != nil {
		return fmt.Errorf("journal at site %s: %w", f.src.site, err)
	}
	if f.dir.settings().AutoResync { // what a resync by itself had prepared is not wanted any more
		if !f.own.filling.Load() {
			f.standing.jobs.end(ctx, events.JobCancelled, errUnwanted, events.JobResync)
		}
		if err := store.Drop(f.dir.Service.FS, f.dir.Folder()); err != nil {
			return err
		}
	}
	f.standing.enter(Replaying, nil)
	f.standing.resolved(ctx, f.src.site)
	f.dir.Log.Info("following", "site", f.src.site, "position", f.own.Tail.Marks().Logged.Position.String())
	return f.carry(ctx, read)
}

// reader finds where a source's journal continues this copy's, and returns what reads it from
// there. Errors are those of [applier.Find].
func (f *following) reader(ctx context.Context) (func(context.Context) error, error) {
	mark := f.own.Tail.Marks().Logged
	if f.src.begin.Feeds {
		journal, err := f.openJournalFeed(ctx, mark)
		return func(ctx context.Context) error { return f.readFeed(ctx, journal) }, err
	}
	from, err := f.bookmark.whereIn(ctx, f.src, mark)
	return func(ctx context.Context) error { return f.read(ctx, from) }, err
}

// carry takes what a source's journal holds from a message on, and what comes, until ctx
// ends, the link is lost, or the histories part.
func (f *following) carry(ctx context.Context, read func(context.Context) error) error {
	f.awaitHead(ctx)
	f.own.inbox.reset(f.own.Tail.Marks().Logged)
	f.reading.Store(true)
	if head := f.Head(); head != nil {
		f.own.inbox.begin(head.Safe.Position)
	}
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return f.keepSafe(inner) })
	group.Go(func() error { return f.terms.whileBest(inner) })
	if !f.own.Borrowed() {
		group.Go(func() error { return f.reporter.keepTold(inner, f.own, f.src) })
		group.Go(func() error { return f.confirm(inner) })
	}
	group.Go(func() error { return read(inner) })
	err := group.Wait()
	if errors.Is(err, errMoved) {
		f.bookmark.kept = place{}
	}
	return err
}

// errMoved says that a source's journal does not go on where it was followed last.
var errMoved = fmt.Errorf("the journal there is another than before: %w", errLookAgain)

// isPrefix reports whether a source's journal, of which why says that it is shorter, ends where
// another one goes on. Only then is a copy that is ahead of a source not parted from it.
func isPrefix(ctx context.Context, why error, src *source, long *bus.Log) bool {
	if shorter := (*shorterError)(nil); errors.As(why, &shorter) {
		_, err := applier.Find(ctx, long, shorter.theirs)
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
	_, err = applier.Find(ctx, long, message.Ends())
	return err == nil
}

// keepAsking asks the source now and then whether this site may still follow, until it
// may not. A source that does not answer is left to hear. One that is not ready is asked once
// more: it may only be ending, and another holder of the directory follows it. One that feeds says itself
// when that changes, and is asked only in case its word was lost.
func (f *following) keepAsking(ctx context.Context) error {
	calm := admitAge
	if f.src.begin.Feeds {
		calm = admitCalm
	}
	for age, again := admitAge, false; ; {
		wait.Sleep(ctx, wait.Until(age))
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end of ctx is how it ends
		}
		check, err := askSource[api.SyncCheckReply](ctx, f.src, api.SyncCheck,
			api.SyncCheckRequest{Client: f.src.client, Site: f.src.clientSite})
		if check.Disconnected && f.src.begin.Feeds {
			return errLookAgain // as when a head says so
		}
		if check.Disconnected {
			return fmt.Errorf("site %s: %w", f.src.site, errDisconnected)
		}
		switch code := fault.CodeOf(err); {
		case code == fault.NotReady && !again:
			age, again = behindWait, true
		case err != nil && code != fault.Timeout && !(code == fault.NotReady && f.src.begin.Feeds):
			return fmt.Errorf("site %s: %w", f.src.site, err)
		default:
			age, again = calm, false
		}
	}
}
