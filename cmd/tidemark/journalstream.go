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

// stream is the stream of a directory's journal as of the time it was opened. Later messages are not read.
type journalStream struct {
	directory api.Directory
	name      string
	state     bus.State
	bus       *bus.Bus
	patience  time.Duration // the longest wait for the next message
}

// openStream finds the journal of a directory, without contacting its host.
func (s *Session) journalOf(ctx context.Context, name events.DirectoryName) (journalStream, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	j, err := s.resolve(ctx, name)
	if err != nil {
		return j, err
	}
	j.patience = s.timeout
	if j.state, err = j.bus.State(ctx, j.name); errors.Is(err, bus.ErrNotFound) {
		return j, fault.New(fault.NotFound, "directory %s has no journal at this site", j.directory.Name)
	}
	return j, err
}

// read calls f for every message, in order. It returns a [*bus.GapError] if messages are missing.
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

// readAcrossGaps is read, but reports missing messages and continues after them. cut is true if they were trimmed
// during the read, which is not damage.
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

// readable calls f for every readable entry. It reports unreadable messages to leaveOut, unless that is nil.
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

// eachEntry calls f for each entry of a batch. Other messages have no entries.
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

// entries calls f for every entry, and fails if a message is unreadable.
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

// Session works on the journals of one site, and prints to a console.
type Session struct {
	console *Console
	client  *client
	timeout time.Duration
}

// NewSession returns a session. timeout bounds each request, and the wait for each message of a stream.
func NewSession(console *Console, client *client, timeout time.Duration) *Session {
	return &Session{console, client, timeout}
}

// resolve returns the directory and the name of a journal's stream, without its state.
func (s *Session) resolve(ctx context.Context, name events.DirectoryName) (journalStream, error) {
	d, err := s.client.Resolve(ctx, name)
	if err != nil {
		return journalStream{}, err
	}
	b, err := s.client.connect()
	return journalStream{directory: d, name: events.JournalStream(name, d.ID), bus: b}, err
}
