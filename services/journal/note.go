package journal

import (
	"time"

	"tidemark/events"
)

// announceClosing publishes, once for each opening, that the directory is about to close. The channel is closed when
// the event is stored. It is nil if the directory is not serving.
func (d *directory) announceClosing() (stored <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.state.serves() || d.opened == nil {
		return nil
	}
	if d.closing.opened != d.opened {
		d.closing = closingEvent{d.opened, d.dir.NoteAt("", events.Closing, d.opened.Tail.Marks().Committed, "")}
	}
	return d.closing.stored
}

// closingEvent is the Closing event that was published for an opening.
type closingEvent struct {
	opened *openDirectory
	stored <-chan struct{} // closed when the event is stored or dropped
}

// awaitAnnounced waits briefly until the Closing event is stored.
func (d *directory) awaitAnnounced() {
	stored := d.announceClosing()
	if stored == nil {
		return
	}
	late := time.NewTimer(d.deps.Timeouts.CloseNotice)
	defer late.Stop()
	select {
	case <-stored:
	case <-late.C:
	}
}

// announceClosed publishes that the directory is closed, if it was open.
func (d *directory) announceClosed() {
	if mark := d.committed(); mark != (events.Mark{}) {
		d.dir.NoteAt("", events.Closed, mark, "")
	}
}

// committed returns the copy's commit mark; zero before the first opening.
func (d *directory) committed() events.Mark {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opened == nil {
		return events.Mark{}
	}
	return d.opened.Tail.Marks().Committed
}
