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

// newContentCheck returns a check that finds the journal entries which the copy in a folder cannot apply, because it
// lacks the parcel or restore point that they refer to. The check is for the entries after the copy's checkpoint.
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

// canApply reports whether the copy can apply a message of its journal. It cannot if the message completes an operation
// whose content, a parcel or a restore point, is not at this node. Messages must be passed in journal order, because
// canApply remembers the operations that they start.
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
		// A restore point after the checkpoint will exist, because replaying the journal creates it.
		// An image that is restored without a base layer (Layer 0) needs no content.
		return e.Layer == 0 || e.Point > c.checkpoint || c.points[e.Point]
	}
	return true
}
