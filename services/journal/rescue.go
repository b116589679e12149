package journal

import (
	"cmp"

	"tidemark/events"
)

// rescue is what policy asks of the first opening after `cluster rescue`; see [events.AcquireRequested].
type rescue struct {
	pending bool // nobody waits for what only the lost nodes had
	reset   bool // a journal that does not continue the copy is given up
}

// firstReason says why an acquire claims its tag. After a rescue nobody knows where the history ended, so replicas
// and clients must treat its end as lost.
func firstReason(r *events.AcquireRequested) events.TagReason {
	if r.Rescued {
		return events.TagLost
	}
	return cmp.Or(r.Promote, events.TagOpened)
}

// rescuing returns the zero value once the directory has been open: the operator has agreed to no later loss.
func (d *directory) rescuing() rescue {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opened > 0 {
		return rescue{}
	}
	return d.rescue
}
