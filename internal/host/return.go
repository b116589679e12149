package host

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// AwaitReturn makes the journal of a directory that is promoted here retain the entries after mark for the former
// primary, which claimed the tag last. That copy follows from there when it returns. As for any client, entries are
// retained only up to the journal's limits.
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

// wasPrimary is the role of a former primary among the clients, until it follows.
const wasPrimary = events.Master

// Awaited reports whether a client of this site's journal is a former primary that has not returned.
func (c *Clients) Awaited(f events.PositionCommitted) bool {
	return f.Role == wasPrimary && f.Site != c.node.Site.UUID
}

// StopAwaiting undoes [Clients.AwaitReturn] when this site is no longer primary.
func (c *Clients) AwaitNobody(ctx context.Context, b *bus.Bus, id events.DirectoryID) error {
	return c.unregisterAll(ctx, b, id, c.Awaited)
}

// returned stops awaiting a site's former primary once another node of that site has registered in its place.
func (c *Clients) returned(ctx context.Context, b *bus.Bus, f events.PositionCommitted) error {
	return c.unregisterAll(ctx, b, f.Directory, func(other events.PositionCommitted) bool {
		return c.Awaited(other) && other.Site == f.Site && other.Client != f.Client
	})
}

func (c *Clients) unregisterAll(ctx context.Context, b *bus.Bus, id events.DirectoryID, which func(events.PositionCommitted) bool) error {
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
