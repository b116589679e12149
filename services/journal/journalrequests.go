package journal

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func (l *openDirectory) journalHandlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalLoss), func(ctx context.Context, _ api.Nothing, _ func(rpc.Progress)) (api.JournalLost, error) {
			state, err := l.Journal.State(ctx)
			return l.res.describeContents(state), l.res.refuse(err)
		}),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalReset), func(ctx context.Context, r api.JournalResetRequest, _ func(rpc.Progress)) (api.JournalResetReply, error) {
			reply, err := l.resetJournal(ctx, r)
			return reply, l.res.refuse(err)
		}),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalResetLocal), l.local.reset),
		onChange(l, api.JournalDisconnect, l.disconnectClient, noReply),
		rpc.On(api.HostSubject(l.Dir.ID, api.JournalImport), func(ctx context.Context, r api.JournalImportRequest) (api.JournalImportReply, error) {
			reply, err := l.importEvents(ctx, r)
			return reply, l.res.refuse(l.state.confirmed(ctx, err))
		}),
	}
}

// disconnectClient makes the journal stop waiting for a client.
func (l *openDirectory) disconnectClient(ctx context.Context, r api.JournalClientRequest) error {
	d := l.res
	if r.Client == "" {
		return fault.New(fault.Usage, "say which client of the journal is meant")
	}
	gone, err := d.clients.Disconnect(ctx, d.deps.Bus, d.dir.ID, r.Client)
	for _, f := range gone {
		d.dir.NoteAt(f.Client, events.Disconnected, f.Mark, "by request")
	}
	return err
}

// resetJournal drops the journal's entries and disconnects its clients, which then need a resync. The copy here does
// not change, nor does a journal that contains only its reset. Most of the journal is saved to a file before writers
// have to wait. Only one reset runs at a time, so that the saved journal is in one piece.
func (l *openDirectory) resetJournal(ctx context.Context, r api.JournalResetRequest) (api.JournalResetReply, error) {
	if !l.resetting.TryLock() {
		return api.JournalResetReply{}, fault.New(fault.Busy, "the journal of %s is being reset already", l.Dir.Name)
	}
	defer l.resetting.Unlock()
	if l.justReset() {
		r.Discard = true
	}
	backup, err := l.res.shared.Keep(ctx, l.Dir.Name, l.Dir.ID, l.Journal, r.Discard)
	if err == nil { // wait even if ctx ends: the outcome decides whether the saved journal stays
		err = l.operations.WithLock(context.WithoutCancel(ctx), func(ctx context.Context) error { return l.reset(ctx, backup) })
	}
	if err != nil {
		return api.JournalResetReply{}, errors.Join(err, backup.Abandon(ctx))
	}
	return backup.Reply(), nil
}

// justReset reports whether the journal contains only its reset.
func (l *openDirectory) justReset() bool {
	claim := l.claim.Load()
	return claim.Reason == events.TagReset && l.Tail.Marks().Logged.Position == claim.Mark.Position
}

func (l *openDirectory) reset(ctx context.Context, backup *host.Keeping) error {
	if _, err := l.Tail.Commit(ctx); err != nil { // most of the work, before writers are paused
		return err
	}
	if err := l.writer.Pause(); err != nil {
		return err
	}
	defer l.writer.Resume()
	if err := l.Tail.Drain(ctx); err != nil {
		return err
	}
	if err := backup.CatchUp(ctx); err != nil {
		return err
	}
	if err := l.res.disconnectAll(ctx); err != nil {
		return err
	}
	if !l.justReset() {
		if err := l.writer.ClaimNext(events.TagReset, 0); err != nil {
			return err
		}
	}
	// After this checkpoint, a restart finds the store at the only tag that the trim leaves.
	if err := l.Tail.Drain(ctx); err != nil {
		return err
	}
	if _, err := l.Tail.Commit(ctx); err != nil {
		return err
	}
	err := l.Tail.BetweenTrims(ctx, func(events.Position) error { return l.Journal.Trim(ctx, l.Tail.LastSequence()) })
	if err == nil {
		l.Dir.NoteAt("", events.JournalReset, l.claim.Load().Mark, "")
	}
	return err
}
