package journal

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
)

// secondKept is how long after an opening the journal is kept for a second copy that an earlier
// owner has known of, and that was not heard since.
const secondKept = time.Hour

// alone reports whether a client stands for a second copy in another one's name, and only one of
// them is left. Listeners are told when there are two, and when there are no more.
func (c *clientCare) alone(ctx context.Context, f events.PositionCommitted) bool {
	first, second := applier.FirstOf(f.Client)
	if !second {
		return false
	}
	d := c.res
	switch {
	case d.clients.Twice(d.dir.ID, first):
		if !c.twice[first] && !d.dir.Lasts(ctx, first, events.Duplicated) {
			d.dir.Log.Error("two copies run under one name", "client", first)
			d.dir.NoteAt(first, events.Duplicated, f.Mark, host.Duplicated(first).Error())
		}
		c.twice[first] = true
		return false
	case !c.twice[first] && c.now().Sub(c.opened) < secondKept:
		return false
	}
	delete(c.twice, first)
	d.dir.NoteAt(first, events.Unique, f.Mark, "")
	return true
}

// duplicated returns what is to be said of the first client that follows twice; nil: none does.
func duplicated(clients []events.PositionCommitted) error {
	for _, f := range clients {
		if first, second := applier.FirstOf(f.Client); second {
			return host.Duplicated(first)
		}
	}
	return nil
}
