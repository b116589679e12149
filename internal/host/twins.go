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

// Copying a data folder, with its keys and names, makes two copies that follow under one client name. While both
// report, the client's record has the more advanced position, and a second record has the lagging one
// ([applier.SecondOf]). So the journal is retained for both, either can be disconnected for its own lag, and the next
// reader of POSITIONS sees both.

// observe records a client's report and the connection that it came on. twice is set if another copy reports under the
// same name. f is then changed to the record to publish for the client.
func (c *Clients) observe(ctx context.Context, b *bus.Bus, f *events.PositionCommitted) (twice bool, err error) {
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
	return true, c.recordSecond(ctx, b, *f, twins.Least)
}

// recordSecond publishes the position of the lagging duplicate. A disconnected one stays disconnected.
func (c *Clients) recordSecond(ctx context.Context, b *bus.Bus, f events.PositionCommitted, least events.Mark) error {
	f.Client, f.Mark, f.Registered = applier.SecondOf(f.Client), least, true
	last, seq := c.positions.Last(f.Directory, f.Client)
	if last.State == events.ClientDisconnected || last.State == f.State && last.Mark == least {
		return nil
	}
	seq, err := b.PublishOver(ctx, events.StreamPositions, seq, &f)
	if errors.Is(err, bus.ErrOvertaken) {
		return nil // the next report follows soon
	}
	if err != nil {
		return fmt.Errorf("client %s: %w", f.Client, err)
	}
	c.positions.Note(seq, f)
	return nil
}

// DuplicateError returns the error, with the remedy, for a client of which two copies run.
func Duplicated(client string) error {
	return fault.New(fault.Busy, "two running copies call themselves %s: a data folder was copied. Stop one of them; if both are to stay, "+
		"set that one up again as a site of its own, with an empty folder", client)
}

// IsDuplicated reports whether two copies report under a client's name.
func (c *Clients) Twice(id events.DirectoryID, client string) bool {
	return c.positions.Twice(id, client)
}
