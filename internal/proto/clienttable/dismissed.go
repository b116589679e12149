package clienttable

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
)

// dismissedMax bounds the records of dismissed clients, most of which never return.
const dismissedMax = 256

// Dismissed is what the table remembers of a client that the owner has removed. The client may still have its front
// log, the local file of its requests. If the client returns, this record spares it from resending the requests that
// the journal already has. The record is immutable.
type Dismissed struct {
	ID   events.ClientID `json:"id"`
	Line uint64          `json:"line"`
	Last uint64          `json:"last"`
	// Refusals are the outcomes of the refused requests that it may not have received.
	Refusals []Outcome `json:"refusals,omitempty"`
	// EvictedAt is the version of the eviction that had left it without holds, or zero.
	EvictedAt events.Position `json:"evicted_at,omitzero"`
}

// FindDismissed returns the record of a removed client. line identifies one sequence of the client's request numbers,
// and must match too.
func (t *Table) FindDismissed(id events.ClientID, line uint64) (_ Dismissed, found bool) {
	return lists.Find(t.Dismissed, func(d Dismissed) bool { return d.ID == id && d.Line == line })
}

// dismiss adds a record of a client that the owner removes, in case the client returns. The record has the number of
// its last request, and the refusals that the client may not have received. If there are too many records, the oldest
// are dropped.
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

// readmit drops the dismissal records of a client that has just joined. If the client continues exactly where it was
// dismissed, with the same sequence of requests (Line) and the same last request, it first gets back the outcomes of
// its refused requests. A stored journal may have a client that continues at a different request.
func (t *Table) readmit(c *Client) {
	if d, found := t.FindDismissed(c.ID, c.Line); found && d.Last == c.Last {
		c.Outcomes = slices.Clone(d.Refusals)
	}
	t.Dismissed = slices.DeleteFunc(t.Dismissed, func(d Dismissed) bool { return d.ID == c.ID })
	if len(t.Dismissed) == 0 {
		t.Dismissed = nil // so that the table equals itself after it was stored and loaded
	}
}
