package replayer

import (
	"context"

	"tidemark/events"
	"tidemark/internal/holder"
)

// report tells a source how far this copy has come, and hears whether another one does so in its
// name.
func (f *follower) report(ctx context.Context, src *source, position events.PositionCommitted) error {
	position.Client, position.Site = f.service.clients.As(src.peer)
	twice, err := src.report(ctx, position, f.reads(src))
	if err == nil {
		f.hearsTwice(twice)
	}
	return err
}

// hearsTwice takes what the source says: whether another running copy reports to it under this
// node's name. Both go on, and both are told.
func (f *follower) hearsTwice(twice bool) {
	if f.twice.Swap(twice) == twice {
		return
	}
	self := f.service.clients.Self()
	if !twice {
		f.dir.NoteWith(self, events.Unique, "")
		return
	}
	err := holder.Duplicated(self)
	f.dir.Log.Error("this copy follows under a name that another one has", "error", err)
	f.dir.NoteWith(self, events.Duplicated, err.Error())
}
