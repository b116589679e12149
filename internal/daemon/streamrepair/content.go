package streamrepair

import (
	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/store"
)

// contentCheck finds the entries that a copy cannot apply, because they only refer to content: that of a parcel, or of a
// restore point. Its zero value is for a copy that is built from the journal alone.
type contentCheck struct {
	folder     string // empty if there is no copy
	checkpoint events.Position
	points     map[events.Position]bool         // the checkpoint's restore points that have their content
	started    map[events.Position]events.Event // the intents of unfinished operations
}

// newContentCheck returns the check for the entries after the checkpoint of the copy in a folder.
func newContentCheck(folder string) (contentCheck, error) {
	st, err := store.OpenReadOnly(folder)
	if err != nil {
		return contentCheck{}, err
	}
	c := contentCheck{
		folder: folder, checkpoint: st.Applied().Position,
		points: map[events.Position]bool{}, started: map[events.Position]events.Event{},
	}
	_, points, _ := st.RestorePoints().Points()
	for _, point := range points {
		c.points[point.Position] = !point.Partial
	}
	for _, o := range st.Unfinished() {
		c.started[o.Started] = o.Intent
	}
	return c, st.Close()
}

// canApply reports whether the copy has the content for the next message of its journal.
func (c *contentCheck) canApply(message events.JournalMessage) bool {
	batch, ok := message.(*events.Batch)
	if !ok {
		return true
	}
	if c.started == nil {
		c.started = map[events.Position]events.Event{}
	}
	for i, entry := range batch.Entries {
		switch e := entry.Event.(type) {
		case events.OperationStarted:
			c.started[batch.Position(i)] = e.Intent
		case events.OperationFinished:
			if e.Failure == "" && !c.has(c.started[e.Started]) {
				return false
			}
			delete(c.started, e.Started)
		}
	}
	return true
}

// has reports whether the copy has the content that an operation's intent refers to.
func (c *contentCheck) has(intent events.Event) bool {
	switch e := intent.(type) {
	case events.ImageFilled:
		return c.folder != "" && store.HasParcel(vfs.OS(), c.folder, e)
	case events.ImageRestored:
		return e.Layer == 0 || e.Point > c.checkpoint || c.points[e.Point] // the replay sets the later points
	}
	return true
}
