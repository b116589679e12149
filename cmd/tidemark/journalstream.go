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
type stream struct {
	directory api.Directory
	name      string
	state     bus.State
	bus       *bus.Bus
	timeout   time.Duration // the longest wait for the next message
}

// openStream finds the journal of a directory, without contacting its host.
func (s *Session) openStream(ctx context.Context, name events.DirectoryName) (stream, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	j, err := s.resolve(ctx, name)
	if err != nil {
		return j, err
	}
	j.timeout = s.timeout
	if j.state, err = j.bus.State(ctx, j.name); errors.Is(err, bus.ErrNotFound) {
		return j, fault.New(fault.NotFound, "directory %s has no journal at this site", j.directory.Name)
	}
	return j, err
}

// read calls f for every message, in order. It returns a [*bus.GapError] if messages are missing.
func (j stream) read(parent context.Context, f func(bus.Message) error) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	silence := time.AfterFunc(j.timeout, cancel)
	defer silence.Stop()
	err := j.bus.ReadTo(ctx, j.name, j.state.First, j.state.Last, func(m bus.Message) error {
		silence.Reset(j.timeout)
		return f(m)
	})
	if parent.Err() == nil && ctx.Err() != nil {
		return fault.New(fault.Timeout, "stream %s: its end did not come", j.name)
	}
	return err
}

// readAcrossGaps is read, but reports missing messages and continues after them. cut is true if they were trimmed
// during the read, which is not damage.
func (j stream) readAcrossGaps(ctx context.Context, missing func(first, last uint64, cut bool), f func(bus.Message) error) error {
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
func (j stream) readable(ctx context.Context, leaveOut func(first, last uint64), f func(b *events.Batch, i int) error) error {
	lacks := func(first, last uint64, cut bool) {
		if leaveOut != nil && !cut {
			leaveOut(first, last)
		}
	}
	return j.readAcrossGaps(ctx, lacks, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			lacks(m.Sequence, m.Sequence, false)
			return nil //nolint:nilerr // it was told
		}
		return eachEntry(message, f)
	})
}

// eachEntry calls f for each entry of a batch. Other messages have no entries.
func eachEntry(message events.JournalMessage, f func(b *events.Batch, i int) error) error {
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
func (j stream) entries(ctx context.Context, f func(b *events.Batch, i int) error) error {
	err := j.read(ctx, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return fault.New(fault.Corrupt, "message %d of %s: %w; `tidemark journal inspect` looks for more, and `tidemark journal export --no-error` goes on behind it", m.Sequence, j.name, err)
		}
		return eachEntry(message, f)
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
	client  *Client
	timeout time.Duration
}

// NewSession returns a session. timeout bounds each request, and the wait for each message of a stream.
func NewSession(console *Console, client *Client, timeout time.Duration) *Session {
	return &Session{console, client, timeout}
}

// resolve returns the directory and the name of a journal's stream, without its state.
func (s *Session) resolve(ctx context.Context, name events.DirectoryName) (stream, error) {
	d, err := s.client.Resolve(ctx, name)
	if err != nil {
		return stream{}, err
	}
	b, err := s.client.Connect()
	return stream{directory: d, name: events.JournalStream(name, d.ID), bus: b}, err
}
