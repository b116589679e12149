package standby

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

const (
	// Up to singleReadsMax messages per readIdleTimeout are fetched one by one, unless the backlog exceeds
	// singleReadBytesMax. Beyond that a consumer is worth creating, which in a cluster needs the servers' consensus.
	singleReadsMax     = 16
	singleReadBytesMax = 1 << 20
	// readIdleTimeout is how long an idle consumer is retained, and readAheadBytes how far it reads ahead.
	readIdleTimeout = 2 * time.Second
	readAheadBytes  = 4 << 20
)

// errJournalLost means that the owner's files may differ from the result of replaying the journal.
var errJournalLost = errors.New("the owner continued after losing journal entries; its images may contain some of those writes")

// reader feeds the site's journal into a copy, up to the owner's safe mark. While the directory is idle it sends no
// requests and has no consumer.
type reader struct {
	own       *follow.Copy
	heads     *OwnerHeads
	whileFull host.WhileFull

	singleReads int       // messages fetched one by one
	since       time.Time // when that count began
	pressed     time.Time // when the last head arrived that has caused a checkpoint
}

// run feeds the standby with the journal's messages, as far as the owner reports them durable, until ctx ends. It
// returns [follow.ErrJournalChanged] if the journal no longer continues the copy. It also fails on a corrupt message,
// and if the owner has continued after losing entries (errJournalLost). It retries after other errors.
func (r *reader) run(ctx context.Context) error {
	backoff := wait.Backoff{First: config.RetryBackoffMin, Max: readIdleTimeout}
	for ctx.Err() == nil {
		// Let newestHead request another checkpoint for the same head, because the copy may have advanced since the last.
		r.pressed = time.Time{}
		head := r.newestHead()
		logged := r.own.Applier.Marks().Logged
		r.own.Applier.SetSourceHead(head.Safe)
		headContradictsCopy := head.Logged != (events.Mark{}) && head.Logged.Position <= logged.Position && !head.Logged.Same(logged)

		var again <-chan time.Time
		var err error
		switch {
		case head.Safe.Position > logged.Position:
			err = r.read(ctx, head.Safe)
			if errors.Is(err, follow.ErrJournalChanged) || errors.Is(err, errJournalLost) || errors.Is(err, events.ErrCorrupt) {
				return err
			}
			if r.own.Applier.Marks().Logged != logged {
				backoff.Reset()
				continue
			}
			err = r.checkContinues(ctx, logged)
			again = time.After(wait.Jitter(backoff.Next()))
		case headContradictsCopy:
			err = r.checkContinues(ctx, logged) // the head is stale, or the owner was rewound or resynced
		}
		if err != nil {
			return err
		}
		select {
		case <-r.heads.arrived:
		case <-again:
		case <-ctx.Done():
		}
	}
	return nil
}

// newestHead returns the owner's newest head, its report of how far the journal reaches. If the head asks for a
// checkpoint, so that the journal can be trimmed, newestHead requests one, once for each head.
func (r *reader) newestHead() events.HeadAdvanced {
	head, arrived := r.heads.newest()
	if head.Pressed && !arrived.Equal(r.pressed) {
		r.pressed = arrived
		r.own.Applier.RequestCheckpoint()
	}
	return head
}

// checkContinues returns [follow.ErrJournalChanged] if the journal is known not to continue the copy, which ends at the
// mark logged. It returns nil if the journal continues the copy, and also if the check has proved nothing. That is so
// if a request fails. It is also so if the journal ends before that mark, because a server may reply with stale state.
func (r *reader) checkContinues(ctx context.Context, logged events.Mark) error {
	journal, err := r.heads.openJournal(ctx)
	if err == nil {
		created, _ := r.own.Journal.Opened()
		if createdNow, _ := journal.Opened(); !createdNow.Equal(created) {
			return follow.ErrJournalChanged
		}
		ctx, cancel := context.WithTimeout(ctx, r.heads.dir.Timeouts.OwnerRequest)
		defer cancel()
		var next uint64
		next, err = applier.Find(ctx, journal, logged)
		// The journal must also continue the copy at the very sequence number that the applier expects next.
		if err == nil && max(next, 1) != r.own.Applier.LastSequence()+1 {
			return follow.ErrJournalChanged
		}
	}
	if applier.IsJournalError(err) && !errors.Is(err, applier.ErrAhead) {
		return follow.ErrJournalChanged
	}
	return nil
}

// read feeds the standby with at least one message of the journal, which is durable up to safe. It chooses the cheapest
// way: single requests while there is little traffic, or else the files of the local NATS server, or else a JetStream
// consumer.
func (r *reader) read(ctx context.Context, safe events.Mark) error {
	if time.Since(r.since) > readIdleTimeout {
		r.singleReads = 0
		r.since = time.Now()
	}
	r.singleReads++
	if r.singleReads <= singleReadsMax && safe.Bytes <= r.own.Applier.Marks().Logged.Bytes+singleReadBytesMax {
		return r.readOne(ctx, safe.Position)
	}
	if files := r.own.Journal.Files(r.own.Applier.LastSequence() + 1); files != nil {
		if idle, err := r.followFiles(ctx, files); idle || err != nil {
			return err
		}
	}
	return r.consume(ctx, r.own.Applier.LastSequence()+1, safe.Position)
}

// readOne requests the next message of a journal that is safe up to safe.
func (r *reader) readOne(ctx context.Context, safe events.Position) error {
	reqCtx, cancel := context.WithTimeout(ctx, r.heads.dir.Timeouts.OwnerRequest)
	defer cancel()
	m, err := r.own.Journal.Get(reqCtx, r.own.Applier.LastSequence()+1)
	if err != nil {
		return err
	}
	message, err := r.admit(reqCtx, m, safe)
	if err != nil {
		return err
	}
	return r.own.Accept(ctx, message, r.whileFull)
}

// consume feeds the standby through a JetStream consumer, from the sequence number from on. The journal is known to be
// durable up to safe. consume returns when no message has arrived or become durable for a while. It also returns after
// consumerBytesMax bytes, so that the caller tries the local NATS server's files again, which are cheaper.
func (r *reader) consume(ctx context.Context, from uint64, safe events.Position) error {
	reading, cancel := context.WithCancel(ctx)
	defer cancel()
	idle := time.AfterFunc(r.heads.dir.Timeouts.Request, cancel)
	defer idle.Stop()
	bytes := 0
	return r.own.Journal.FollowBy(reading, from, readAheadBytes, func(m bus.Message) error {
		message, err := r.admit(reading, m, safe)
		if err != nil {
			return err
		}
		idle.Stop()
		defer idle.Reset(readIdleTimeout)
		bytes += len(m.Data)
		if bytes > consumerBytesMax {
			return follow.ErrReconnect
		}
		return r.own.Accept(ctx, message, r.whileFull)
	})
}

// admit decodes a journal message, checks that it continues the copy, and waits until it is known to be durable. safe
// is the position up to which the journal was durable before the message was read.
//
// For a message after safe, admit waits until the owner reports it durable within the same tag. A report from a later
// tag proves nothing, because the journal may have lost the message before another owner took over. admit then returns
// [follow.ErrReconnect], so that the message is read again.
func (r *reader) admit(ctx context.Context, m bus.Message, safe events.Position) (host.Message, error) {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return host.Message{}, fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	if !message.Follows(r.own.Applier.Marks().Logged) {
		return host.Message{}, follow.ErrJournalChanged
	}
	for end := message.Ends().Position; end > safe; {
		head := r.newestHead()
		if head.Safe.Position.Tag() > end.Tag() {
			return host.Message{}, follow.ErrReconnect
		}
		if head.Safe.Position >= end {
			break
		}
		if err := wait.For(ctx, r.heads.arrived); err != nil {
			return host.Message{}, err
		}
	}
	return host.Message{Decoded: message, Data: m.Data, Sequence: m.Sequence}, checkNotLost(message)
}

// checkNotLost returns errJournalLost if m is the claim of an owner that continued after losing journal entries.
func checkNotLost(m events.JournalMessage) error {
	if claim, ok := m.(*events.TagClaimed); ok && claim.Reason == events.TagLost {
		return errJournalLost
	}
	return nil
}

// replayTo passes the journal's current messages to the applier, up to the position to. Unlike [reader.run], it does
// not wait for an owner to report the messages durable. The applier makes them durable itself: it syncs the journal
// before it applies any of them.
func replayTo(ctx context.Context, own *follow.Copy, to events.Position) error {
	err := own.Applier.Salvage(ctx, func(end events.Position) error {
		if own.Applier.Marks().Logged.Position >= to {
			return follow.ErrCaughtUp
		}
		if err := own.CheckStagingSpace(); err != nil {
			return err
		}
		if end.Entry() != 0 { // only a claim, which is entry 0, can tell of lost entries
			return nil
		}
		m, err := own.Journal.Get(ctx, own.Applier.LastSequence()+1)
		if err != nil {
			return err
		}
		claim, err := events.DecodeJournal(m.Data)
		if err != nil {
			return err
		}
		return checkNotLost(claim)
	})
	if errors.Is(err, follow.ErrCaughtUp) {
		return nil
	}
	if isFull(err) {
		return err
	}
	return classifyReadError(err)
}
