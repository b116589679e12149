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

// journalHandlers answer what is said about the journal.
func (l *life) journalHandlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalLoss), func(ctx context.Context, _ api.Nothing, _ func(rpc.Progress)) (api.JournalLost, error) {
			state, err := l.Journal.State(ctx)
			return l.res.held(state), l.res.refuse(err)
		}),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalReset), func(ctx context.Context, r api.JournalResetRequest, _ func(rpc.Progress)) (api.JournalResetReply, error) {
			reply, err := l.resetJournal(ctx, r)
			return reply, l.res.refuse(err)
		}),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalResetLocal), l.local.reset),
		on(l, api.JournalDisconnect, l.disconnectClient, nothing),
		rpc.On(api.HostSubject(l.Dir.ID, api.JournalImport), func(ctx context.Context, r api.JournalImportRequest) (api.JournalImportReply, error) {
			reply, err := l.importEvents(ctx, r)
			return reply, l.res.refuse(l.state.confirmed(ctx, err))
		}),
	}
}

// disconnectClient makes the journal stop waiting for a client.
func (l *life) disconnectClient(ctx context.Context, r api.JournalClientRequest) error {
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

// resetJournal drops the journal's history and its clients: what they lack is gone, so
// they are synced again. The copy here stays as it is. A journal that holds nothing but
// its reset is left alone. Most of it is kept aside before writers have to wait: by one at a time, so that
// what is kept lies in one piece.
func (l *life) resetJournal(ctx context.Context, r api.JournalResetRequest) (api.JournalResetReply, error) {
	if !l.resetting.TryLock() {
		return api.JournalResetReply{}, fault.New(fault.Busy, "the journal of %s is being reset already", l.Dir.Name)
	}
	defer l.resetting.Unlock()
	if l.justReset() {
		r.Discard = true
	}
	keeping, err := l.res.shared.Keep(ctx, l.Dir.Name, l.Dir.ID, l.Journal, r.Discard)
	if err == nil { // it is not left to itself: whether it has failed decides what is kept
		err = l.operations.alone(context.WithoutCancel(ctx), func(ctx context.Context) error { return l.reset(ctx, keeping) })
	}
	if err != nil {
		return api.JournalResetReply{}, errors.Join(err, keeping.Abandon(ctx))
	}
	return keeping.Reply(), nil
}

// justReset reports whether the journal holds nothing but its reset.
func (l *life) justReset() bool {
	claim := l.claim.Load()
	return claim.Reason == events.TagReset && l.Tail.Marks().Logged.Position == claim.Mark.Position
}

func (l *life) reset(ctx context.Context, keeping *host.Keeping) error {
	if _, err := l.Tail.Commit(ctx); err != nil { // most of it while writers go on
		return err
	}
	if err := l.writer.pause(); err != nil {
		return err
	}
	defer l.writer.resume()
	if err := l.Tail.Drain(ctx); err != nil {
		return err
	}
	if err := keeping.CatchUp(ctx); err != nil {
		return err
	}
	if err := l.res.disconnectAll(ctx); err != nil {
		return err
	}
	if !l.justReset() {
		if err := l.writer.claimNext(events.TagReset, 0); err != nil {
			return err
		}
	}
	// From here on a crash finds the replica at the tag that is left.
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
