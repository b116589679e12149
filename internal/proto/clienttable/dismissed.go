package clienttable

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
)

// dismissedMax bounds the records of dismissed clients, most of which never return.
const dismissedMax = 256

// Dismissed is what remains of a client that the owner has removed, and that may still have its front log. If it
// returns, it need not send a request again that the journal has. The record is immutable.
type Dismissed struct {
	ID   events.ClientID `json:"id"`
	Line uint64          `json:"line"`
	Last uint64          `json:"last"`
	// Refusals are the outcomes of the refused requests that it may not have received.
	Refusals []Outcome `json:"refusals,omitempty"`
	// EvictedAt is the version of the eviction that had left it without holds, or zero.
	EvictedAt events.Position `json:"evicted_at,omitzero"`
}

// FindDismissed returns what remains of a client's epoch.
func (t *Table) FindDismissed(id events.ClientID, line uint64) (_ Dismissed, found bool) {
	return lists.Find(t.Dismissed, func(d Dismissed) bool { return d.ID == id && d.Line == line })
}

// dismiss records what remains of a client that the owner removes.
func (t *Table) dismiss(c *Client) {
	d := Dismissed{ID: c.ID, Line: c.Line, Last: c.Last}
	if c.FullyEvicted() {
		d.EvictedAt = c.EvictedAt
	}
	for _, o := range c.Outcomes {
		if o.Refused {
			d.Refusals = append(d.Refusals, Outcome{Number: o.Number, Version: o.Version, Refused: true})
		}
	}
	dropped := max(0, len(t.Dismissed)+1-dismissedMax) // the oldest records, to make room
	t.Dismissed = append(t.Dismissed[dropped:], d)
}

// readmit gives a client that has just joined its refusals back, if it continues at the request at which it was dismissed.
// An owner of an older release lets it continue at another. Either way, the records of its dismissal are dropped.
func (t *Table) readmit(c *Client) {
	if d, found := t.FindDismissed(c.ID, c.Line); found && d.Last == c.Last {
		c.Outcomes = slices.Clone(d.Refusals)
	}
	t.Dismissed = slices.DeleteFunc(t.Dismissed, func(d Dismissed) bool { return d.ID == c.ID })
	if len(t.Dismissed) == 0 {
		t.Dismissed = nil // as after it was stored and loaded
	}
}
