package follow

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// LaggingSourceDelay is how long a copy that is ahead of its source waits before it queries the peers again.
const LaggingSourceDelay = 500 * time.Millisecond

// Session replicates from one source into one copy, and ends at the first failure. It is independent of where the
// source is and how it was chosen.
type Session struct {
	Parts

	Bookmark *Bookmark

	Copy   *Copy
	Source *Source // the copy is already registered there
	Guards Guards

	// reading is set once the objects are copied and the journal is being read. Only then may a head mark messages in the
	// inbox safe. Replicate sets it and then loads head, and the receiver of heads does the reverse, so no head is missed.
	reading          atomic.Bool
	head             atomic.Pointer[events.HeadAdvanced] // the source's newest; nil before the first
	confirmRequested wakeSignal                          // notified when heads begin to request confirmations
}

// Guards let the creator of a session end it, by returning an error. Both must return when ctx ends.
type Guards struct {
	WhileWanted func(ctx context.Context) error // runs during the whole session
	WhileBest   func(ctx context.Context) error // runs only while the journal is read, so it never interrupts a first sync
}

// Head returns the newest head of the source, or nil if none has arrived.
func (s *Session) Head() *events.HeadAdvanced { return s.head.Load() }

// Run follows the source until ctx ends, the source is lost, or the histories diverge.
//
// If the source's journal does not continue the copy, that does not yet prove a split brain. The source may have
// dropped claims and started a new journal after the histories were compared. So Run returns [ErrReconnect] for the
// first such mismatch, and the caller compares the histories again. Only a second mismatch at the same mark is returned
// as a divergence.
func (s *Session) Run(ctx context.Context) error {
	err := s.Supervise(ctx, s.syncAndReplicate)
	if !errors.Is(err, applier.ErrDiverged) {
		s.Bookmark.mismatch = events.Mark{}
	} else if end := s.Copy.Applier.Marks().Logged; !end.Same(s.Bookmark.mismatch) {
		s.Bookmark.mismatch = end
		return prose.Errorf("%w: %s", ErrReconnect, err)
	}
	return err
}

// Supervise runs work together with the session's background tasks, which receive and save the source's heads (reports
// of where its journal ends) and check that the source may still be followed. The first error ends all of them, and
// Supervise then leaves the source.
func (s *Session) Supervise(ctx context.Context, work func(context.Context) error) error {
	group, inner := errgroup.WithContext(ctx)
	// Leaving the source cancels the requests that wait on a link that may be dead.
	stopLeaving := context.AfterFunc(inner, s.Source.Leave)
	defer stopLeaving()
	group.Go(func() error { return s.receiveHeads(inner) })
	group.Go(func() error { return s.pollAdmission(inner) })
	group.Go(func() error { return s.Source.watchNode(inner) })
	group.Go(func() error { return s.Guards.WhileWanted(inner) })
	group.Go(func() error { return s.Status.Primary.saveHeads(inner) })
	group.Go(func() error { return work(inner) })
	return group.Wait()
}

// syncAndReplicate completes the copy, and then follows the source's journal.
func (s *Session) syncAndReplicate(ctx context.Context) error {
	if err := s.firstSync(ctx); err != nil {
		return fmt.Errorf("first sync from site %s: %w", s.Source.Site, err)
	}
	read, err := s.OpenReader(ctx)
	if errors.Is(err, applier.ErrAhead) && !s.Source.IsPrimary() && isPrefix(ctx, err, s.Copy.Journal) {
		wait.Sleep(ctx, LaggingSourceDelay) // the source has to catch up with this copy
		return ErrReconnect
	}
	if err != nil {
		return fmt.Errorf("journal at site %s: %w", s.Source.Site, err)
	}
	// The source's journal continues this copy, so an automatic resync and its staging copy are no longer needed.
	if s.Dir.Settings().AutoResync {
		if !s.Copy.Filling.Load() {
			s.Status.Jobs.End(ctx, events.JobCancelled, ErrResyncObsolete, events.JobResync)
		}
		if err := store.DropStaging(s.Dir.Service.FS, s.Dir.Folder()); err != nil {
			return err
		}
	}
	s.Status.Enter(Replaying, nil)
	s.Status.ClearBlockage(ctx, s.Source.Site)
	s.Dir.Log.Info("following", "site", s.Source.Site, "position", s.Copy.Applier.Marks().Logged.Position.String())
	return s.Replicate(ctx, read)
}

// OpenReader finds where the source's journal continues this copy's, and returns a function that reads from there. It
// returns the errors of [applier.Find].
func (s *Session) OpenReader(ctx context.Context) (func(context.Context) error, error) {
	journal, err := s.openJournalFeed(ctx, s.Copy.Applier.Marks().Logged)
	return func(ctx context.Context) error { return s.readFeed(ctx, journal) }, err
}

// Replicate copies the source's journal into this site's journal, until ctx ends, the link is lost, or the histories
// diverge. read, which comes from [Session.OpenReader], receives messages into the inbox, a buffer in memory. They are
// stored once the source reports them durable.
func (s *Session) Replicate(ctx context.Context, read func(context.Context) error) error {
	s.awaitHead(ctx)
	s.Copy.Inbox.reset(s.Copy.Applier.Marks().Logged)
	s.reading.Store(true)
	if head := s.Head(); head != nil {
		s.Copy.Inbox.begin(head.Safe.Position)
	}
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return s.storeSafe(inner) })
	group.Go(func() error { return s.Guards.WhileBest(inner) })
	if !s.Copy.Borrowed() { // the staging copy of a resync neither reports nor confirms
		group.Go(func() error { return s.Reporter.reportChanges(inner, s.Copy, s.Source) })
		group.Go(func() error { return s.runConfirmations(inner) })
	}
	group.Go(func() error { return read(inner) })
	return group.Wait()
}

// ErrJournalChanged means that a source's journal does not continue where it was last read.
var ErrJournalChanged = fmt.Errorf("the source's journal has changed: %w", ErrReconnect)

// isPrefix reports whether the source's journal is a prefix of long, the local journal. If so, the source merely lags
// this copy; if not, the two have diverged. cause is the error that reported that the source's journal is the shorter
// one. A failed lookup counts as false.
func isPrefix(ctx context.Context, cause error, long *bus.Log) bool {
	shorter, ok := errors.AsType[*shorterError](cause)
	if !ok {
		return false
	}
	_, err := applier.Find(ctx, long, shorter.sourceEnd)
	return err == nil
}

// pollAdmission periodically asks the source whether this site may still follow it, and returns an error when it may
// not. Timeouts are ignored, because the goroutine that receives heads detects a silent source. If the source is not
// ready, pollAdmission soon asks once more, because the directory may be moving to another host.
func (s *Session) pollAdmission(ctx context.Context) error {
	interval, retried := AdmissionInterval, false
	for {
		wait.Sleep(ctx, wait.Until(interval))
		if ctx.Err() != nil {
			return nil //nolint:nilerr // cancellation is a normal shutdown
		}
		check, err := s.Source.check(ctx)
		if check.Disconnected {
			// The next session registers again, which returns ErrDisconnected if this copy is still disconnected then.
			return ErrReconnect
		}
		code := fault.CodeOf(err)
		tolerated := code == fault.Timeout || code == fault.NotReady
		switch {
		case code == fault.NotReady && !retried:
			interval = LaggingSourceDelay
			retried = true
		case err != nil && !tolerated:
			return fmt.Errorf("site %s: %w", s.Source.Site, err)
		default:
			interval = admissionRecheckInterval
			retried = false
		}
	}
}

// receive puts a journal message from the source into the inbox (the buffer of messages that are not stored yet), after
// waiting for the rate limit. The message must continue the previous one. If it does not, the result depends on that
// previous message: [applier.ErrDiverged] if it is already stored in the local journal, and [ErrReconnect] if it is
// only in the inbox.
func (s *Session) receive(ctx context.Context, m bus.Message) error {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	last := s.Copy.Inbox.Last()
	switch {
	case message.Follows(last):
	case last.Same(s.Copy.Applier.Marks().Logged):
		return fmt.Errorf("message %d does not continue %v: %w", m.Sequence, last.Position, applier.ErrDiverged)
	default: // the source may have lost messages that are still in the inbox
		return ErrReconnect
	}
	if claim, ok := message.(*events.TagClaimed); ok && claim.Reason == events.TagLost {
		return fmt.Errorf("the primary continued after losing journal entries; its images may contain some of those writes: %w",
			ErrDisconnected)
	}
	if err := s.Source.rate.take(ctx, len(m.Data)); err != nil {
		return err
	}
	received := host.Message{Decoded: message, Data: m.Data, Sequence: m.Sequence}
	err = s.Copy.Inbox.put(ctx, received, s.Dir.Service.Memory.Budget().Inbox)
	// The inbox is full of messages that become safe only with a later claim, for which it has no space. The flag makes
	// the next session wait for a head before it reads, which avoids that; see awaitHead.
	if errors.Is(err, errClaimBlocked) {
		s.Bookmark.claimMissed.Store(true)
	}
	return err
}

// storeSafe moves received messages from the inbox into the local journal, each as soon as the source reports it safe
// (durable there). After storing the demotion of a source that was primary, it returns [ErrReconnect], so that the new
// primary is looked for.
func (s *Session) storeSafe(ctx context.Context) error {
	for {
		message, err := s.Copy.Inbox.awaitSafe(ctx)
		if err != nil {
			return err
		}
		if err := s.Copy.storeOldest(ctx, message, s.Status.WhileFull); err != nil {
			return err
		}
		s.syncForSource()
		claim, isClaim := message.Decoded.(*events.TagClaimed)
		if isClaim && claim.Reason == events.TagDemoted && s.Source.IsPrimary() {
			return ErrReconnect
		}
	}
}

// Bookmark carries state from one session to the next, so that reconnecting is cheap. It needs no lock: a directory has
// one session at a time, whose goroutines share only claimMissed.
type Bookmark struct {
	start   uint64    // the sequence, in the source's journal, at which the last object copy began
	partial feed.Part // the received part of a message whose feed ended
	hold    uint64    // the hold (see package comment) of the last object copy; zero if unknown

	mismatch events.Mark // the copy's end, if the last session found that the journal does not continue it

	claimMissed atomic.Bool // the last session ended with [errClaimBlocked]
}

// Start returns the sequence, in the source's journal, of the last message before the object copy. Zero means unknown.
func (b *Bookmark) Start() uint64 { return b.start }
