package host

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// A data folder that is copied, with its keys and names, makes two copies that follow under one
// client's name. While both speak, the client stands for the one that is further, and a second
// client for the one that is behind ([applier.SecondOf]): so the journal is kept for both, either can
// be disconnected for its own lag, and whoever reads POSITIONS next knows of both.

// heard notes what a client says of itself over a connection. twice: another copy speaks in its
// name, too; f is then what is to be said of the client.
func (c *Clients) heard(ctx context.Context, b *bus.Bus, f *events.PositionCommitted) (twice bool, err error) {
	connection := rpc.Caller(ctx)
	if connection == "" {
		return false, nil
	}
	if f.State != events.ClientConnected {
		return c.positions.Twice(f.Directory, f.Client), nil
	}
	twins := c.positions.Said(f.Directory, f.Client, connection, f.Mark)
	if !twins.Twice {
		return false, nil
	}
	f.Mark = twins.Most
	return true, c.keepSecond(ctx, b, *f, twins.Least)
}

// keepSecond says how far the copy is that is behind. One that was disconnected stays so.
func (c *Clients) keepSecond(ctx context.Context, b *bus.Bus, f events.PositionCommitted, least events.Mark) error {
	f.Client, f.Mark, f.Registered = applier.SecondOf(f.Client), least, true
	last, seq := c.positions.Last(f.Directory, f.Client)
	if last.State == events.ClientDisconnected || last.State == f.State && last.Mark == least {
		return nil
	}
	seq, err := b.PublishOver(ctx, events.StreamPositions, seq, &f)
	if errors.Is(err, bus.ErrOvertaken) {
		return nil // the next word is said soon
	}
	if err != nil {
		return fmt.Errorf("client %s: %w", f.Client, err)
	}
	c.positions.Note(seq, f)
	return nil
}

// Duplicated says what to do about a client of which two copies run.
func Duplicated(client string) error {
	return fault.New(fault.Busy, "two running copies call themselves %s: a data folder was copied. Stop one of them; if both are to stay, "+
		"that one begins anew as a site of its own, with an empty folder", client)
}

// Twice reports whether two copies speak in a client's name.
func (c *Clients) Twice(id events.DirectoryID, client string) bool {
	return c.positions.Twice(id, client)
}
