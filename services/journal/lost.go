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
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// resettable reports whether a directory that cannot be opened can be once its journal is given up: what
// is wrong is in the journal, and the copy goes on without.
func resettable(err error) bool { return applier.InJournal(err) || frontLost(err) }

// rest waits until a directory whose life ended with why is to be opened again, and reports whether its
// journal was given up meanwhile. What was begun is finished, however long it takes.
func (d *directory) rest(ctx context.Context, delay time.Duration, why error) (reset bool) {
	if !resettable(why) {
		wait.Sleep(ctx, delay)
		return false
	}
	t, given := newRecoveryLock(), make(chan struct{})
	stop, err := d.dir.Serve(ctx,
		rpc.OnLong(api.HostSubject(d.dir.ID, api.JournalLoss), func(ctx context.Context, _ api.Nothing, _ func(rpc.Progress)) (lost api.JournalLost, err error) {
			err = t.have(ctx, func() (bool, error) {
				lost, err = d.salvage(ctx, d.openClosed)
				return false, d.refuse(err)
			})
			return lost, err
		}),
		rpc.OnLong(api.HostSubject(d.dir.ID, api.JournalReset), func(ctx context.Context, r api.JournalResetRequest, _ func(rpc.Progress)) (reply api.JournalResetReply, err error) {
			err = t.have(ctx, func() (bool, error) {
				if reply, err = d.giveUpJournal(ctx, r.Discard); err != nil {
					return false, fmt.Errorf("reset the journal of %s: %w", d.dir.Name, err)
				}
				close(given)
				return true, nil
			})
			return reply, err
		}))
	if err != nil {
		d.dir.Log.Warn("a reset of the journal cannot be asked for", "error", err)
		wait.Sleep(ctx, delay)
		return false
	}
	defer stop()
	select {
	case <-given:
	case <-time.After(delay):
	case <-ctx.Done():
	}
	return <-t
}

// recoveryLock is taken by whoever works on the copy and the journal of a directory that is closed. While
// nobody has it, it holds whether the journal was given up.
type recoveryLock chan bool

func newRecoveryLock() recoveryLock {
	t := make(recoveryLock, 1)
	t <- false
	return t
}

// have calls work, which returns whether it has given the journal up. Nobody has the lock any more once the
// directory is opened again.
func (t recoveryLock) have(ctx context.Context, work func() (given bool, err error)) error {
	select {
	case given := <-t:
		if given {
			t <- true
			return fault.New(fault.NotReady, "the directory is being opened")
		}
		given, err := work()
		t <- given
		return err
	case <-ctx.Done():
		return fault.New(fault.NotReady, "the directory is being opened: %w", ctx.Err())
	}
}

// closed is the copy of a directory that is closed, with its journal.
type closed struct {
	replica *store.Store
	log     *bus.Log
}

// giveUpTo drops the journal up to a sequence, and has the copy go on behind that.
func (c closed) giveUpTo(ctx context.Context, last uint64) error {
	if err := c.log.Trim(ctx, last+1); err != nil {
		return err
	}
	return c.replica.ContinueBehind(last)
}

func (d *dirResources) openClosed(ctx context.Context) (closed, error) {
	r, err := store.Open(d.deps.FS, d.dir.Folder())
	if err != nil {
		return closed{}, err
	}
	log, err := d.openLog(ctx, r)
	if err != nil {
		return closed{}, errors.Join(err, r.Close())
	}
	return closed{r, log}, nil
}

// salvage carries into the copy what its journal holds, up to where that cannot be read or does not fit,
// and returns what a reset would give up.
func (d *dirResources) salvage(ctx context.Context, open func(context.Context) (closed, error)) (lost api.JournalLost, err error) {
	part := journalPart{endOfJournal, endOfJournal}
	for {
		c, err := open(ctx)
		if err != nil {
			return lost, err
		}
		applied, err := d.carry(ctx, c, part)
		less, smaller := part.without(applied)
		switch {
		case err == nil, applier.InJournal(err) && !smaller:
			lost, err = d.lost(ctx, c)
			return lost, errors.Join(err, c.replica.Close())
		case !applier.InJournal(err):
			return lost, errors.Join(err, c.replica.Close())
		}
		if err := c.replica.Close(); err != nil {
			return lost, err
		}
		part = less
	}
}

// journalPart is how much of a journal is carried into a copy. Messages are applied many at a time: where one
// of them does not fit, none of these is in a checkpoint. So those behind sure are then applied one by one,
// which shows until where all fit, and in the end no other is touched.
type journalPart struct{ sure, until events.Position }

const endOfJournal = events.Position(math.MaxUint64)

// without returns the part to try next when one of the messages behind applied did not fit; false: there is
// none.
func (p journalPart) without(applied events.Position) (journalPart, bool) {
	if p.sure == endOfJournal {
		return journalPart{applied, endOfJournal}, true
	}
	return journalPart{applied, applied}, p.until == endOfJournal
}

// carry has a part of the journal applied and in a checkpoint, and returns up to where it was applied.
func (d *dirResources) carry(ctx context.Context, c closed, part journalPart) (applied events.Position, err error) {
	t := applier.New(applier.Config{Replica: c.replica, Log: c.log, Logger: d.dir.Log})
	var why error
	// Who waited for the tail has its error. One that comes after the checkpoint takes nothing back.
	_ = t.While(ctx, func(context.Context) error {
		why = t.Salvage(ctx, func(end events.Position) error {
			switch {
			case end > part.until:
				return applier.ErrUnfit
			case end > part.sure:
				return t.Drain(ctx)
			}
			return nil
		})
		if err = t.Drain(ctx); err == nil {
			_, err = t.Commit(ctx)
		}
		return nil
	})
	if err == nil && why != nil && !applier.InJournal(why) { // what was not read just now is not lost
		err = why
	}
	applied = t.Marks().Applied.Position
	d.dir.Log.Info("the journal was carried into the copy as far as it goes", "position", applied.String(), "ends", why)
	return applied, err
}

// lost says what a copy lacks of what its journal held.
func (d *dirResources) lost(ctx context.Context, c closed) (api.JournalLost, error) {
	state, err := c.log.State(ctx)
	if err != nil {
		return api.JournalLost{}, err
	}
	mark, sequence := c.replica.Committed()
	noted, _ := c.replica.Notes().NotedSafe()
	until := noted.Position
	if m, err := c.log.Get(ctx, state.Last); err == nil {
		if last, err := events.DecodeJournal(m.Data); err == nil {
			until = max(until, last.Ends().Position)
		}
	}
	lost := d.held(state)
	lost.Lost = state.Last > sequence || until > mark.Position || frontLost(d.frontSettled(c))
	if lost.Lost {
		lost.After, lost.Until = mark.Position, max(until, mark.Position+1)
	}
	return lost, nil
}

// held says what a journal holds, and who will have to be copied anew without it.
func (d *dirResources) held(state bus.State) api.JournalLost {
	lost := api.JournalLost{Bytes: state.Bytes, Clients: []string{}}
	if state.Last >= state.First {
		lost.Messages, lost.Since = state.Last+1-state.First, events.InstantOf(state.Since)
	}
	for _, c := range d.clients.Others(d.dir.ID) {
		if c.State != events.ClientDisconnected {
			lost.Clients = append(lost.Clients, c.Client)
		}
	}
	return lost
}

// giveUpJournal drops a journal that cannot be replayed, with its clients, and makes the copy here go on
// from where that ended. Its files may hold some of what was written behind that, as a disk does after
// power loss. What the copy lacks is only dropped once it is kept, unless discard says so. A crash in
// between leaves a journal that has lost even more, and the copy as it was: it can be asked for again.
func (d *dirResources) giveUpJournal(ctx context.Context, discard bool) (reply api.JournalResetReply, err error) {
	lost, err := d.salvage(ctx, d.openClosed)
	if err != nil {
		return reply, err
	}
	c, err := d.openClosed(ctx)
	if err != nil {
		return reply, err
	}
	state, err := c.log.State(ctx)
	if err != nil {
		return reply, errors.Join(err, c.replica.Close())
	}
	keeping, err := d.shared.Keep(ctx, d.dir.Name, d.dir.ID, c.log, discard)
	defer func() {
		if err != nil {
			err = errors.Join(err, keeping.Abandon(ctx))
		}
		err = errors.Join(err, c.replica.Close())
	}()
	if err != nil {
		return reply, err
	}
	if why := keeping.Refused(); why != nil && lost.Lost {
		return reply, fault.New(fault.NoSpace, "%w; the journal holds what the images lack: make room, or drop it with --discard", why)
	}
	// To keep it took its time: another node may write to the journal by now. What came behind its end stays.
	if err := d.dir.Tenure.Check(ctx); err != nil {
		return reply, err
	}
	if err := d.disconnectAll(ctx); err != nil {
		return reply, err
	}
	if err := c.giveUpTo(ctx, state.Last); err != nil {
		return reply, err
	}
	if err := d.forgetFront(c); err != nil {
		return reply, err
	}
	mark, _ := c.replica.Committed()
	what := fmt.Sprintf("what was written behind %v was given up; the journal had reached %v", lost.After, lost.Until)
	if !lost.Lost {
		what = fmt.Sprintf("the images have all that was written up to %v", mark.Position)
	}
	d.dir.Log.Warn("the journal was given up", "position", mark.Position.String(), "lost", lost.Lost, "kept", keeping.Reply().Kept)
	d.dir.NoteAt("", events.JournalReset, mark, what)
	return keeping.Reply(), nil
}

// disconnectAll makes the journal wait for no client but the copy here.
func (d *dirResources) disconnectAll(ctx context.Context) error {
	_, err := d.clients.Disconnect(ctx, d.deps.Bus, d.dir.ID, "")
	if coded := (*fault.Error)(nil); errors.As(err, &coded) && coded.Code == fault.NotFound {
		return nil // there is none
	}
	return err
}

// liveBeforeRestore follows a life that ended with why, because the journal holds a restore to a point that the copy
// lacks. For a forced promotion nothing from there on has arrived: the journal is given up, and kept where there is
// room. The next life finds the restore open, and undoes it when it fails.
func (d *directory) liveBeforeRestore(ctx context.Context, reason events.TagReason, why error) error {
	if reason == events.TagPromoted {
		return fault.New(fault.Busy, "the copy of %s here could not follow a restore (%s): wait until its resync has ended, "+
			"or promote with --force and lose the restore and all that was written since", d.dir.Name, why.Error())
	}
	if reason != events.TagForced {
		return why
	}
	return d.liveWithoutJournal(ctx, reason)
}

// liveWithoutJournal gives the journal up, keeps it where there is room, and opens the directory.
func (d *directory) liveWithoutJournal(ctx context.Context, reason events.TagReason) error {
	_, err := d.giveUpJournal(ctx, false)
	if fault.CodeOf(err) == fault.NoSpace {
		_, err = d.giveUpJournal(ctx, true)
	}
	if err != nil {
		return fmt.Errorf("give up a journal that the copy here cannot follow: %w", err)
	}
	return d.live(ctx, reason)
}

// rescuing returns the zero value once the directory has been open: the operator has agreed to no later loss.
func (d *directory) rescuing() rescue {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opened > 0 {
		return rescue{}
	}
	return d.rescue
}

// rescue is what policy asks of the first opening after `cluster rescue`; see [events.AcquireRequested].
type rescue struct {
	pending bool // nobody waits for what only the lost nodes had
	reset   bool // a journal that does not continue the copy is given up
}

// firstReason says why an acquire claims its tag. After a rescue nobody knows where the history ended, so replicas
// and clients must treat its end as lost.
func firstReason(r *events.AcquireRequested) events.TagReason {
	if r.Rescued {
		return events.TagLost
	}
	return cmp.Or(r.Promote, events.TagOpened)
}
