package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// resettable reports whether the error of an opening lies in the journal, so that the copy would open without it.
func resettable(err error) bool { return applier.IsJournalError(err) || frontLost(err) }

// awaitReopen waits for delay before a failed directory is opened again. why is the error of the failed opening. If a
// reset of the journal would cure that error, awaitReopen serves an operator's requests for a reset meanwhile, and
// waits for a running request however long it takes. It reports whether the journal was reset.
func (d *directory) awaitReopen(ctx context.Context, delay time.Duration, why error) (reset bool) {
	if !resettable(why) {
		wait.Sleep(ctx, delay)
		return false
	}

	lock := newRecoveryLock()
	givenUp := make(chan struct{})
	describeLoss := func(ctx context.Context, _ api.Nothing) (lost api.JournalLost, err error) {
		err = lock.do(ctx, func() (bool, error) {
			lost, err = d.salvage(ctx, d.openOffline)
			return false, d.wrapWithDirectory(err)
		})
		return lost, err
	}
	resetJournal := func(ctx context.Context, r api.JournalResetRequest) (reply api.JournalResetReply, err error) {
		err = lock.do(ctx, func() (bool, error) {
			if reply, err = d.giveUpJournal(ctx, r.Discard); err != nil {
				return false, fmt.Errorf("reset the journal of %s: %w", d.dir.Name, err)
			}
			close(givenUp)
			return true, nil
		})
		return reply, err
	}
	stop, err := d.dir.Serve(ctx, api.JournalLoss.Handle(d.dir.ID, describeLoss), api.JournalReset.Handle(d.dir.ID, resetJournal))
	if err != nil {
		d.dir.Log.Warn("requests to reset the journal cannot be served", "error", err)
		wait.Sleep(ctx, delay)
		return false
	}
	defer stop()

	select {
	case <-givenUp:
	case <-time.After(delay):
	case <-ctx.Done():
	}
	return <-lock // waits for a running request, and keeps the lock for good
}

// recoveryLock serializes work on the copy and the journal of a closed directory. While it is unlocked, the channel
// contains whether the journal was given up.
type recoveryLock chan bool

func newRecoveryLock() recoveryLock {
	lock := make(recoveryLock, 1)
	lock <- false
	return lock
}

// do calls work under the lock, which serializes work on a closed directory. work returns whether it has given up the
// journal. After that, the directory is being reopened, so later calls fail. A call also fails if ctx ends before the
// lock is free, which it never is again once awaitReopen has taken it.
func (lock recoveryLock) do(ctx context.Context, work func() (givenUp bool, err error)) error {
	select {
	case givenUp := <-lock:
		if givenUp {
			lock <- true
			return fault.New(fault.NotReady, "the directory is being opened")
		}
		givenUp, err := work()
		lock <- givenUp
		return err
	case <-ctx.Done():
		return fault.New(fault.NotReady, "the directory is being opened: %w", ctx.Err())
	}
}

// offlineCopy is a store with its journal, opened without serving requests.
type offlineCopy struct {
	store *store.Store
	log   *bus.Log
}

// dropThrough drops the journal up to and including a sequence, and makes the store continue after it.
func (c offlineCopy) dropThrough(ctx context.Context, last uint64) error {
	if err := c.log.Trim(ctx, last+1); err != nil {
		return err
	}
	return c.store.ContinueAfter(last)
}

// openOffline opens the store and its journal without replaying or serving. The caller closes the store.
func (d *dirResources) openOffline(ctx context.Context) (offlineCopy, error) {
	st, err := store.OpenCopy(d.deps.FS, d.dir.Folder(), d.dir.ID)
	if err != nil {
		return offlineCopy{}, err
	}
	log, err := d.openLog(ctx, st)
	if err != nil {
		return offlineCopy{}, errors.Join(err, st.Close())
	}
	return offlineCopy{store: st, log: log}, nil
}

// salvage replays a damaged journal into the copy, up to the first message that is unreadable or does not apply. It
// returns what a reset of the journal would then lose. open opens the copy and its journal.
//
// Messages are applied in groups, and a bad message keeps its whole group from being checkpointed. salvage therefore
// makes up to three attempts, each with a freshly opened copy. The second attempt applies messages one at a time to
// find the last good position, and the third stops at that position.
func (d *dirResources) salvage(ctx context.Context, open func(context.Context) (offlineCopy, error)) (lost api.JournalLost, err error) {
	part := journalPart{sure: endOfJournal, until: endOfJournal}
	for {
		c, err := open(ctx)
		if err != nil {
			return lost, err
		}
		applied, err := d.replayPart(ctx, c, part)
		narrower, canRetry := part.narrow(applied)
		switch {
		case err == nil, applier.IsJournalError(err) && !canRetry:
			lost, err = d.describeLoss(ctx, c)
			return lost, errors.Join(err, c.store.Close())
		case !applier.IsJournalError(err):
			return lost, errors.Join(err, c.store.Close())
		}
		if err := c.store.Close(); err != nil {
			return lost, err
		}
		part = narrower
	}
}

// journalPart is the part of a journal that salvage replays. Messages are applied in groups, and if one fails, none of
// its group is in a checkpoint. The second attempt therefore applies the messages after sure one at a time, which finds
// until, the last good position. The third attempt stops there.
type journalPart struct{ sure, until events.Position }

const endOfJournal = events.Position(math.MaxUint64)

// narrow returns the part of a damaged journal to replay in the next attempt, after an attempt with p has failed just
// past the position applied. After the first attempt, the messages past that position (sure) are applied one at a time,
// to find the last good one. After the second attempt, the replay stops at that message (until). The result is false
// after the third attempt, which is the last.
func (p journalPart) narrow(applied events.Position) (journalPart, bool) {
	if p.sure == endOfJournal { // the first attempt has failed
		return journalPart{sure: applied, until: endOfJournal}, true
	}
	wasSecondAttempt := p.until == endOfJournal
	return journalPart{sure: applied, until: applied}, wasSecondAttempt
}

// replayPart applies a part of a damaged journal to the copy, takes a checkpoint, and returns the applied position.
// Messages up to part.sure are applied in groups. Later ones are applied one at a time, so that a failure shows which
// message is bad, and none after part.until is applied. A message that cannot be read because it is damaged ends the
// replay without an error.
func (d *dirResources) replayPart(ctx context.Context, c offlineCopy, part journalPart) (applied events.Position, err error) {
	replay := applier.New(applier.Config{Store: c.store, Log: c.log, Logger: d.dir.Log})
	var endedBy error
	// Drain and Commit return the applier's error. An error after the checkpoint undoes nothing.
	_ = replay.RunWhile(ctx, func(context.Context) error {
		endedBy = replay.Salvage(ctx, func(end events.Position) error {
			switch {
			case end > part.until:
				return applier.ErrInapplicable
			case end > part.sure: // one message at a time
				return replay.Drain(ctx)
			}
			return nil
		})
		if err = replay.Drain(ctx); err == nil {
			_, err = replay.Commit(ctx)
		}
		return nil
	})
	// Only a fault of the journal itself may count as its end. Any other error may be transient, and is returned.
	if err == nil && endedBy != nil && !applier.IsJournalError(endedBy) {
		err = endedBy
	}

	applied = replay.Marks().Applied.Position
	d.dir.Log.Info("the journal was replayed into the copy as far as possible", "position", applied.String(), "ends", endedBy)
	return applied, err
}

// describeLoss describes which entries of its journal a copy lacks.
func (d *dirResources) describeLoss(ctx context.Context, c offlineCopy) (api.JournalLost, error) {
	state, err := c.log.State(ctx)
	if err != nil {
		return api.JournalLost{}, err
	}
	mark, sequence := c.store.Committed()

	// The journal had reached the position recorded as safe, or that of its last message if that can be read.
	recorded, _ := c.store.Markers().RecordedSafe()
	until := recorded.Position
	if m, err := c.log.Get(ctx, state.Last); err == nil {
		if last, err := events.DecodeJournal(m.Data); err == nil {
			until = max(until, last.Ends().Position)
		}
	}

	lost := d.describeContents(state)
	// Writes are lost if the journal reaches or once reached beyond the copy. They are also lost if the front log, a local
	// file from which writes are acknowledged early, had entries that the journal may lack.
	hasMore := state.Last > sequence && !isStray(ctx, c.log, sequence+1)
	lost.Lost = hasMore || until > mark.Position || frontLost(d.checkFrontSettled(c))
	if lost.Lost {
		lost.After = mark.Position
		lost.Until = max(until, mark.Position+1)
	}
	return lost, nil
}

// describeContents describes a journal's contents, and the followers that would need a resync without it.
func (d *dirResources) describeContents(state bus.State) api.JournalLost {
	lost := api.JournalLost{Bytes: state.Bytes, Followers: []string{}}
	if state.Last >= state.First {
		lost.Messages = state.Last + 1 - state.First
		lost.Since = events.InstantOf(state.Since)
	}
	for _, c := range d.followers.Others(d.dir.ID) {
		if c.State != events.ClientDisconnected {
			lost.Followers = append(lost.Followers, c.Client)
		}
	}
	return lost
}

// giveUpJournal drops a journal that cannot be replayed to its end, disconnects its followers, and makes the copy
// continue from where the replay ended. The copy's files may contain some later writes, like a disk after a power loss.
//
// Unless discard is set, the journal is first saved to a file. If there is no space for that file and the journal has
// entries that the copy lacks, nothing is dropped. A crash partway leaves the copy unchanged and the journal shorter,
// and the reset can then be requested again.
func (d *dirResources) giveUpJournal(ctx context.Context, discard bool) (reply api.JournalResetReply, err error) {
	lost, err := d.salvage(ctx, d.openOffline)
	if err != nil {
		return reply, err
	}
	c, err := d.openOffline(ctx)
	if err != nil {
		return reply, err
	}
	state, err := c.log.State(ctx)
	if err != nil {
		return reply, errors.Join(err, c.store.Close())
	}

	backup, err := d.shared.ArchiveJournal(ctx, d.dir.Name, d.dir.ID, c.log, discard)
	defer func() {
		if err != nil {
			err = errors.Join(err, backup.Abandon(ctx))
		}
		err = errors.Join(err, c.store.Close())
	}()
	if err != nil {
		return reply, err
	}
	if why := backup.Refused(); why != nil && lost.Lost {
		return reply, fault.New(fault.NoSpace, "%w; the journal holds what the images lack: make room, or drop it with --discard", why)
	}

	// Saving took time, and another node may be writing to the journal by now. Messages after state.Last are not dropped.
	if err := d.dir.Token.Check(ctx); err != nil {
		return reply, err
	}
	if err := d.disconnectAll(ctx); err != nil {
		return reply, err
	}
	if err := c.dropThrough(ctx, state.Last); err != nil {
		return reply, err
	}
	if err := d.forgetFront(c); err != nil {
		return reply, err
	}

	mark, _ := c.store.Committed()
	what := fmt.Sprintf("what was written after %v was given up; the journal had reached %v", lost.After, lost.Until)
	if !lost.Lost {
		what = fmt.Sprintf("the images have all that was written up to %v", mark.Position)
	}
	d.dir.Log.Warn("the journal was given up", "position", mark.Position.String(), "lost", lost.Lost, "kept", backup.Reply().Kept)
	d.dir.EmitAt("", events.JournalReset, mark, what)
	return backup.Reply(), nil
}

// disconnectAll makes the journal wait for no follower but this copy.
func (d *dirResources) disconnectAll(ctx context.Context) error {
	_, err := d.followers.Disconnect(ctx, d.deps.Bus, d.dir.ID, "")
	if coded, ok := errors.AsType[*fault.Error](err); ok && coded.Code == fault.NotFound {
		return nil // there are no followers
	}
	return err
}

// openBeforeRestore handles an opening that has failed because the journal contains a restore to a restore point that
// this copy lacks. why is the error of that opening, and reason says why the directory is being opened. Unless the
// reason is a forced promotion, openBeforeRestore returns an error.
//
// A forced promotion treats the entries from the restore on as never received. It gives up the journal, saves it to a
// file if there is space, and opens the directory again. That opening finds the restore job unfinished. The job fails,
// and is then undone.
func (d *directory) openBeforeRestore(ctx context.Context, reason events.TagReason, why error) error {
	if reason == events.TagPromoted {
		return fault.New(fault.Busy, "the copy of %s here could not follow a restore (%s): wait until its resync has ended, "+
			"or promote with --force and lose the restore and all that was written since", d.dir.Name, why)
	}
	if reason != events.TagForced {
		return why
	}
	return d.openWithoutJournal(ctx, reason)
}

// openWithoutJournal gives the journal up, saves it if there is space, and opens the directory.
func (d *directory) openWithoutJournal(ctx context.Context, reason events.TagReason) error {
	// First try to save the journal. If there is no space for that, discard it.
	_, err := d.giveUpJournal(ctx, false)
	if fault.CodeOf(err) == fault.NoSpace {
		_, err = d.giveUpJournal(ctx, true)
	}
	if err != nil {
		return fmt.Errorf("give up a journal that the copy here cannot follow: %w", err)
	}
	return d.openAndServe(ctx, reason)
}

// pendingRescue returns what policy has asked of the first opening after `cluster rescue`, such as giving up a journal
// that does not continue the copy. Once an opening has become ready, it returns the zero value, because the operator
// has agreed only to the losses of the rescue, and not to later ones.
func (d *directory) pendingRescue() rescue {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.openings > 0 {
		return rescue{}
	}
	return d.rescue
}

// rescue is what policy requests of the first opening after `cluster rescue`; see [events.AcquireRequested].
type rescue struct {
	pending bool // do not wait for data that only the lost nodes had
	reset   bool // give up a journal that does not continue the copy
}

// firstReason returns the reason for the first claim after an acquire. After a rescue the end of the history is
// unknown, so replicas and clients must treat it as lost.
func firstReason(r *events.AcquireRequested) events.TagReason {
	if r.Rescued {
		return events.TagLost
	}
	return cmp.Or(r.Promote, events.TagOpened)
}
