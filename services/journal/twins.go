package journal

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
)

// duplicateGrace is how long after an opening the journal is retained for a duplicate copy that an earlier owner saw,
// and that has not reported since.
const duplicateGrace = time.Hour

// duplicateEnded reports whether f is the record of a second copy that ran under another client's name, and only one of
// the two is left. It publishes events when the duplicate appears and when it ends.
func (c *lagMonitor) duplicateEnded(ctx context.Context, f events.PositionCommitted) bool {
	first, second := applier.FirstOf(f.Client)
	if !second {
		return false
	}
	d := c.res
	switch {
	case d.clients.Twice(d.dir.ID, first):
		if !c.duplicated[first] && !d.dir.Lasts(ctx, first, events.Duplicated) {
			d.dir.Log.Error("two copies run under one name", "client", first)
			d.dir.NoteAt(first, events.Duplicated, f.Mark, host.Duplicated(first).Error())
		}
		c.duplicated[first] = true
		return false
	case !c.duplicated[first] && c.now().Sub(c.opened) < duplicateGrace:
		return false
	}
	delete(c.duplicated, first)
	d.dir.NoteAt(first, events.Unique, f.Mark, "")
	return true
}

// duplicated returns the error for the first client name that two copies use, or nil.
func duplicated(clients []events.PositionCommitted) error {
	for _, f := range clients {
		if first, second := applier.FirstOf(f.Client); second {
			return host.Duplicated(first)
		}
	}
	return nil
}
