package bus

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// The messages of one [Excerpt] are bounded by number and by bytes, except that the first may have any size.
const (
	excerptMessagesMax = 1024
	excerptBytesMax    = 512 << 10
)

// Excerpt is the state of a log, with some consecutive messages.
type Excerpt struct {
	Created  time.Time `json:"created"`
	State    State     `json:"state"`
	Messages []Message `json:"messages"`
}

// Excerpt returns the log's state, and the first of its messages from the sequence from up to to. They end before the
// first one that the log lacks. If from is zero, there are none.
func (l *Log) Excerpt(ctx context.Context, from, to uint64) (Excerpt, error) {
	state, err := l.State(ctx)
	if err != nil {
		return Excerpt{}, err
	}
	e := Excerpt{Created: l.created, State: state}
	bytes := 0
	for seq := from; seq != 0 && seq <= to && len(e.Messages) < excerptMessagesMax; seq++ {
		m, err := l.Get(ctx, seq)
		if errors.Is(err, ErrNotFound) {
			break
		}
		if err != nil {
			return Excerpt{}, err
		}
		bytes += len(m.Data)
		if bytes > excerptBytesMax && seq > from {
			break
		}
		e.Messages = append(e.Messages, m)
	}
	return e, nil
}

// A Relay has another process call [Log.Excerpt].
type Relay func(ctx context.Context, from, to uint64) (Excerpt, error)

// RelayedLog opens a journal for a user that may send no request to JetStream. Of the log's requests, only [Log.State],
// [Log.Get] and [Log.ReadTo] work.
func (b *Bus) RelayedLog(ctx context.Context, name string, relay Relay) (*Log, error) {
	opened, err := relay(ctx, 0, 0)
	if err != nil {
		return nil, fmt.Errorf("open stream %s: %w", name, err)
	}
	l := &Log{bus: b, name: name, created: opened.Created, openedLast: opened.State.Last, relay: relay}
	l.cacheState(opened.State, 0)
	return l, nil
}

// relayed requests an excerpt. It returns [ErrNotFound] if the stream was created again, and so has other sequences.
func (l *Log) relayed(ctx context.Context, from, to uint64) (Excerpt, error) {
	e, err := l.relay(ctx, from, to)
	if err == nil && !e.Created.Equal(l.created) {
		err = fmt.Errorf("it was deleted and created again: %w", ErrNotFound)
	}
	if err != nil {
		return Excerpt{}, fmt.Errorf("read stream %s: %w", l.name, err)
	}
	return e, nil
}

// getRelayed is [Log.Get] through the relay.
func (l *Log) getRelayed(ctx context.Context, seq uint64) (Message, error) {
	e, err := l.relayed(ctx, seq, seq)
	if err != nil {
		return Message{}, err
	}
	if len(e.Messages) == 0 {
		return Message{}, fmt.Errorf("message %d of %s: %w", seq, l.name, ErrNotFound)
	}
	return e.Messages[0], nil
}

// readRelayed is [Log.ReadTo] through the relay.
func (l *Log) readRelayed(ctx context.Context, from, to uint64, f func(Message) error) error {
	for next := max(from, 1); next <= to; {
		e, err := l.relayed(ctx, next, to)
		if err != nil {
			return err
		}
		if len(e.Messages) == 0 {
			return &GapError{Stream: l.name, Want: next, Got: max(e.State.First, next+1)}
		}
		for _, m := range e.Messages {
			if m.Sequence != next {
				return &GapError{Stream: l.name, Want: next, Got: m.Sequence}
			}
			if err := f(m); err != nil {
				return err
			}
			next++
		}
	}
	return nil
}
