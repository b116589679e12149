package main

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// journalStream is the stream that holds a directory's journal, as it was when it was
// looked at: what comes later is not read.
type journalStream struct {
	directory api.Directory
	name      string
	state     bus.State
	bus       *bus.Bus
	patience  time.Duration // how long no message may come
}

// journalOf looks for the journal of a directory. Whoever holds the directory is not asked.
func (s *client) journalOf(ctx context.Context, name events.DirectoryName, patience time.Duration) (journalStream, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	d, err := call[api.Directory](ctx, s, api.DirectoryResolve, name)
	if err != nil {
		return journalStream{}, err
	}
	j := journalStream{directory: d, name: events.JournalStream(name, d.ID), bus: s.bus, patience: patience}
	if j.state, err = s.bus.State(ctx, j.name); errors.Is(err, bus.ErrNotFound) {
		return j, fault.New(fault.NotFound, "directory %s has no journal at this site", d.Name)
	}
	return j, err
}

// read gives f every message, in order. A [*bus.GapError] says that some are not there.
func (j journalStream) read(parent context.Context, f func(bus.Message) error) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	silence := time.AfterFunc(j.patience, cancel)
	defer silence.Stop()
	err := j.bus.ReadTo(ctx, j.name, j.state.First, j.state.Last, func(m bus.Message) error {
		silence.Reset(j.patience)
		return f(m)
	})
	if parent.Err() == nil && ctx.Err() != nil {
		return fault.New(fault.Timeout, "stream %s: its end did not come", j.name)
	}
	return err
}

// readPast is read, and goes on behind messages that are not there. It tells of them; cut says that they
// were cut off while the journal was read, and are no damage.
func (j journalStream) readPast(ctx context.Context, missing func(first, last uint64, cut bool), f func(bus.Message) error) error {
	for {
		err := j.read(ctx, f)
		var gap *bus.GapError
		if !errors.As(err, &gap) || gap.Got <= j.state.First {
			return err
		}
		now, err := j.bus.State(ctx, j.name)
		if err != nil {
			return err
		}
		missing(gap.Want, gap.Got-1, now.First >= gap.Got)
		j.state.First = gap.Got
	}
}

// readable gives f every entry that can be read, and tells leaveOut, unless that is nil, which messages
// cannot.
func (j journalStream) readable(ctx context.Context, leaveOut func(first, last uint64), f func(b *events.Batch, i int) error) error {
	lacks := func(first, last uint64, cut bool) {
		if leaveOut != nil && !cut {
			leaveOut(first, last)
		}
	}
	return j.readPast(ctx, lacks, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			lacks(m.Sequence, m.Sequence, false)
			return nil //nolint:nilerr // it was told
		}
		return each(message, f)
	})
}

// each gives f the entries of a message, if it is one that has any.
func each(message events.JournalMessage, f func(b *events.Batch, i int) error) error {
	batch, ok := message.(*events.Batch)
	if !ok {
		return nil
	}
	for i := range batch.Entries {
		if err := f(batch, i); err != nil {
			return err
		}
	}
	return nil
}

// entries gives f every entry, which must all be readable.
func (j journalStream) entries(ctx context.Context, f func(b *events.Batch, i int) error) error {
	err := j.read(ctx, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return fault.New(fault.Corrupt, "message %d of %s: %w; `tidemark journal inspect` looks for more, and `tidemark journal export --no-error` goes on behind it", m.Sequence, j.name, err)
		}
		return each(message, f)
	})
	var gap *bus.GapError
	if errors.As(err, &gap) {
		if now, asked := j.bus.State(ctx, j.name); asked == nil && now.First < gap.Got {
			return fault.New(fault.Corrupt, "messages %d to %d of %s cannot be read; `tidemark journal export --no-error` goes on behind them", gap.Want, gap.Got-1, j.name)
		}
		return fault.New(fault.NotReady, "%w: it may just have been cut; try again", err)
	}
	return err
}
