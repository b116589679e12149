package main

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

const (
	// durablePrefix separates this command's durable consumers from others.
	durablePrefix = "events_"
	// durableAckTimeout is how long a message delivered to a command that died is withheld from the next command.
	durableAckTimeout  = 10 * time.Second
	durableIdleTimeout = 30 * 24 * time.Hour
)

// resume follows a stream from where the last command with the same durable name stopped. The first such command starts
// at the stream's beginning. The last message printed before a command died may be printed again.
func (p *streamPrinter) resume(ctx context.Context, s *Client, stream, name string) error {
	switch {
	case stream == "" || !p.follow:
		return fault.New(fault.Usage, "--durable keeps a place in one stream that is followed: give --stream and --follow too")
	case events.CheckName(name) != nil || events.Token(name) != name:
		return fault.New(fault.Usage, "durable %q: its name has letters, digits, - and _", name)
	}
	b, err := s.Connect()
	if err != nil {
		return err
	}
	if _, err := p.choose(ctx, b, stream); err != nil {
		return err
	}
	place, err := b.OpenDurable(ctx, stream, bus.DurableConfig{
		Name: durablePrefix + name, Wait: durableAckTimeout, Idle: durableIdleTimeout, FromStart: true,
	})
	if err != nil {
		return err
	}
	for {
		m, err := place.Next(ctx)
		if err != nil {
			if ctx.Err() != nil {
				return nil //nolint:nilerr // an interrupt is how following ends
			}
			return err
		}
		if err := p.line(stream, m.Message); err != nil {
			return err
		}
		if err := m.Done(context.WithoutCancel(ctx)); err != nil {
			return err
		}
	}
}
