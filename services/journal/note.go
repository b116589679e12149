package journal

import (
	"time"

	"tidemark/events"
)

// announceClosing notes that the directory will be closed for its clients, once in each
// life. The channel is closed when that is stored, nil if there is nothing to say.
func (d *directory) announceClosing() (stored <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.state.serves() || d.life == nil {
		return nil
	}
	if d.closing.life != d.life {
		d.closing = closing{d.life, d.dir.NoteAt("", events.Closing, d.life.Tail.Marks().Committed, "")}
	}
	return d.closing.stored
}

// closing is a life whose end listeners were told of.
type closing struct {
	life   *life
	stored <-chan struct{} // closed when the note is stored, or was given up
}

// awaitAnnounced waits a moment until listeners can know that the directory will be closed.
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

// announceClosed notes that the directory is closed, if it was open.
func (d *directory) announceClosed() {
	if mark := d.committed(); mark != (events.Mark{}) {
		d.dir.NoteAt("", events.Closed, mark, "")
	}
}

// committed is how far the copy has come for good; zero before it was opened.
func (d *directory) committed() events.Mark {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.life == nil {
		return events.Mark{}
	}
	return d.life.Tail.Marks().Committed
}
