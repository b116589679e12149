package replayer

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
)

const (
	// singlyMax messages are asked for one by one within readIdle, and none if more than singlyBytes are waiting.
	// For more a consumer is worth its making, which in a cluster takes the servers' agreement.
	singlyMax   = 16
	singlyBytes = 1 << 20
	// readIdle is how long a consumer is kept that brings nothing, and readBytes how far it reads ahead.
	readIdle  = 2 * time.Second
	readBytes = 4 << 20
)

// errGivenUp says that the owner's files may differ from what the journal makes of a copy.
var errGivenUp = errors.New("the owner has given up what its journal had lost, and its images may hold parts of that")

// reader takes the site's journal into a copy, as far as the owner says that it is safe. While nothing is written
// it asks nothing and has no consumer.
type reader struct {
	own       *ownCopy
	heads     *ownerHeads
	whileFull host.WhileFull

	singly int       // how many messages were asked for one by one
	since  time.Time // since when
}

// run reads until ctx ends. errMoved: the journal does not go on where it did.
func (r *reader) run(ctx context.Context) error {
	for backoff := (wait.Backoff{First: retryFirst, Max: readIdle}); ctx.Err() == nil; {
		head, _ := r.heads.newest()
		logged := r.own.Tail.Marks().Logged
		r.own.Tail.Expect(head.Safe)
		if head.Pressed {
			r.own.Tail.Hurry()
		}
		var again <-chan time.Time
		var err error
		switch {
		case head.Safe.Position > logged.Position:
			err = r.read(ctx, head.Safe)
			if errors.Is(err, errMoved) || errors.Is(err, errGivenUp) || errors.Is(err, events.ErrCorrupt) {
				return err
			}
			if r.own.Tail.Marks().Logged != logged {
				backoff.Reset()
				continue
			}
			err, again = r.check(ctx, logged), time.After(wait.Jitter(backoff.Next()))
		case head.Logged != (events.Mark{}) && head.Logged.Position <= logged.Position && !head.Logged.Same(logged):
			err = r.check(ctx, logged) // the head is late, or the owner was rewound or resynced
		}
		if err != nil {
			return err
		}
		select {
		case <-r.heads.news:
		case <-again:
		case <-ctx.Done():
		}
	}
	return nil
}

// check returns errMoved if the journal is known not to continue a mark. That it ends earlier proves nothing:
// a server may answer with the past.
func (r *reader) check(ctx context.Context, logged events.Mark) error {
	now, err := r.heads.openJournal(ctx)
	if err == nil {
		made, _ := r.own.Journal.Opened()
		if again, _ := now.Opened(); !again.Equal(made) {
			return errMoved
		}
		ctx, cancel := context.WithTimeout(ctx, r.heads.dir.timeouts.OwnerRequest)
		defer cancel()
		var next uint64
		if next, err = applier.Find(ctx, now, logged); err == nil && max(next, 1) != r.own.Tail.LastSequence()+1 {
			return errMoved
		}
	}
	if applier.InJournal(err) && !errors.Is(err, applier.ErrAhead) {
		return errMoved
	}
	return nil
}

// read takes one message at least, of a journal that is safe up to a mark.
func (r *reader) read(ctx context.Context, safe events.Mark) error {
	if time.Since(r.since) > readIdle {
		r.singly, r.since = 0, time.Now()
	}
	next := r.own.Tail.LastSequence() + 1
	if r.singly++; r.singly > singlyMax || safe.Bytes > r.own.Tail.Marks().Logged.Bytes+singlyBytes {
		return r.follow(ctx, next, safe.Position)
	}
	asking, cancel := context.WithTimeout(ctx, r.heads.dir.timeouts.OwnerRequest)
	defer cancel()
	m, err := r.own.Journal.Get(asking, next)
	if err != nil {
		return err
	}
	message, err := r.admit(asking, m, safe.Position)
	if err != nil {
		return err
	}
	return r.own.Take(ctx, message, r.whileFull)
}

// follow takes messages from a sequence on, until none has come, or become safe, for a while.
func (r *reader) follow(ctx context.Context, from uint64, safe events.Position) error {
	reading, cancel := context.WithCancel(ctx)
	defer cancel()
	idle := time.AfterFunc(r.heads.dir.timeouts.Request, cancel)
	defer idle.Stop()
	return r.own.Journal.FollowBy(reading, from, readBytes, func(m bus.Message) error {
		message, err := r.admit(reading, m, safe)
		if err != nil {
			return err
		}
		idle.Stop()
		defer idle.Reset(readIdle)
		return r.own.Take(ctx, message, r.whileFull)
	})
}

// admit returns a message once it is safe. safe is how far the journal was before the message was read. Behind that
// only the owner who wrote it can vouch for it: the journal may have lost it before another one came.
func (r *reader) admit(ctx context.Context, m bus.Message, safe events.Position) (host.Message, error) {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return host.Message{}, fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	if !message.Follows(r.own.Tail.Marks().Logged) {
		return host.Message{}, errMoved
	}
	for end := message.Ends().Position; end > safe; {
		head, _ := r.heads.newest()
		if head.Pressed {
			r.own.Tail.Hurry()
		}
		if head.Safe.Position.Tag() > end.Tag() {
			return host.Message{}, errLookAgain
		}
		if head.Safe.Position >= end {
			break
		}
		select {
		case <-r.heads.news:
		case <-ctx.Done():
			return host.Message{}, ctx.Err()
		}
	}
	return host.Message{Decoded: message, Data: m.Data, Sequence: m.Sequence}, givenUp(message)
}

func givenUp(m events.JournalMessage) error {
	if claim, ok := m.(*events.TagClaimed); ok && claim.Reason == events.TagLost {
		return errGivenUp
	}
	return nil
}

// replayTo hands the tail what the journal holds now, up to a position. That needs no owner: the tail has the
// journal synced before it applies any of it.
func replayTo(ctx context.Context, own *ownCopy, to events.Position) error {
	err := own.Tail.Salvage(ctx, func(end events.Position) error {
		if own.Tail.Marks().Logged.Position >= to {
			return errLevel
		}
		if err := own.RoomToFill(); err != nil {
			return err
		}
		if end.Entry() != 0 {
			return nil
		}
		m, err := own.Journal.Get(ctx, own.Tail.LastSequence()+1)
		if err != nil {
			return err
		}
		claim, err := events.DecodeJournal(m.Data)
		if err != nil {
			return err
		}
		return givenUp(claim)
	})
	if errors.Is(err, errLevel) {
		return nil
	}
	if isFull(err) {
		return err
	}
	return blame(err)
}
