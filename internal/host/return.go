package host

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// AwaitReturn has the journal of a directory that is promoted here keep what follows mark for the copy
// that was primary before, whose tag is last: when it comes back, it follows from there. Like any client
// it is waited for only up to the journal's limits.
func (c *Clients) AwaitReturn(ctx context.Context, b *bus.Bus, id events.DirectoryID, pool string, last *events.TagClaimed, mark events.Mark, reads events.Revision) error {
	if last == nil || last.Site == c.node.Site.UUID {
		return nil
	}
	peer, known := c.Peers.Find(pool, last.Site)
	if !known || peer.Direction == events.ReceiveOnly {
		return nil
	}
	return c.publish(ctx, b, events.PositionCommitted{
		Directory: id, Client: clientName(peer.Site, last.Node), Site: last.Site, Mark: mark, Role: wasPrimary, Registered: true, Reads: reads,
	}, events.ClientConnected)
}

// wasPrimary is the role of a client that was primary before, until it follows.
const wasPrimary = events.Master

// Awaited reports whether a client of this site's journal was primary before, and has not come back.
func (c *Clients) Awaited(f events.PositionCommitted) bool {
	return f.Role == wasPrimary && f.Site != c.node.Site.UUID
}

// AwaitNobody ends what [Clients.AwaitReturn] began: this site is not primary any more.
func (c *Clients) AwaitNobody(ctx context.Context, b *bus.Bus, id events.DirectoryID) error {
	return c.forget(ctx, b, id, c.Awaited)
}

// returned forgets that a site's former primary is awaited, once another node of that site has come in
// its place.
func (c *Clients) returned(ctx context.Context, b *bus.Bus, f events.PositionCommitted) error {
	return c.forget(ctx, b, f.Directory, func(other events.PositionCommitted) bool {
		return c.Awaited(other) && other.Site == f.Site && other.Client != f.Client
	})
}

func (c *Clients) forget(ctx context.Context, b *bus.Bus, id events.DirectoryID, which func(events.PositionCommitted) bool) error {
	for _, f := range c.Others(id) {
		if !which(f) {
			continue
		}
		if err := c.Unregister(ctx, b, id, f.Client); err != nil && fault.CodeOf(err) != fault.NotFound {
			return err
		}
	}
	return nil
}
