// Package clienttable is what a directory knows of its clients, the gateways and programs whose requests are
// numbered: how far each has come, what became of its last requests, and what it has open. It is Lustre's
// last_rcvd, and a pure fold over the journal. Every replica keeps it, so whoever opens the directory next, at any
// node or site, knows which requests it has.
package clienttable

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/events"
)

// OutcomesMax is the most requests that a client may have sent without an answer.
const OutcomesMax = 256

// Table is the clients of one directory. The zero value has none.
type Table struct {
	Clients map[events.ClientID]*Client `json:"clients,omitempty"`
	Policy  events.ClientPolicy         `json:"policy,omitzero"`
	// Recovering is set from the beginning of a recovery to its end, so that one which is cut off is taken up.
	Recovering bool `json:"recovering,omitempty"`
	// Replayed has the position of the last replay to each image. Its versions do not show that it has changed there.
	Replayed map[events.ImageID]events.Position `json:"replayed,omitempty"`
	Orphans  []events.ImageID                   `json:"orphans,omitempty"`
	// Cleared has the position of the last [events.ImageCleared] of each image.
	Cleared map[events.ImageID]events.Position `json:"cleared,omitempty"`
}

// Client is one client's record.
type Client struct {
	ID     events.ClientID `json:"id"`
	Name   string          `json:"name"`
	Line   uint64          `json:"line"`
	Joined events.Position `json:"joined"`
	// Last is the number of its newest request in the journal, and Position where that stands.
	Last     uint64          `json:"last"`
	Position events.Position `json:"position"`
	Outcomes []Outcome       `json:"outcomes,omitempty"` // that it may not have heard, oldest first
	Holds    []Hold          `json:"holds,omitempty"`
	Begun    *Operation      `json:"begun,omitempty"`
	// Gap is set once a recovery has gone on without it: no later one waits for it.
	Gap events.Position `json:"gap,omitzero"`
	// Spoiled is that of [Hold], for an operation.
	Spoiled bool `json:"spoiled,omitempty"`
	// Evicted lasts until it opens something anew, or asks for an operation. Reason is that of the last refusal or eviction.
	Evicted   bool            `json:"evicted,omitempty"`
	EvictedAt events.Position `json:"evicted_at,omitzero"`
	Reason    string          `json:"reason,omitempty"`
	Refused   uint64          `json:"refused,omitempty"` // requests
}

// Outcome is what became of a request: what a replay of it has to name.
type Outcome struct {
	Number  uint64            `json:"number"`
	Version events.Position   `json:"version"`
	Before  []events.Position `json:"before,omitempty"`
	Refused bool              `json:"refused,omitempty"`
	Made    events.ImageID    `json:"made,omitempty"` // by a creation
}

// Subject is an image, or a snapshot of it.
type Subject struct {
	Image    events.ImageID    `json:"image"`
	Snapshot events.SnapshotID `json:"snapshot,omitempty"`
}

// Hold is something that a client has open.
type Hold struct {
	Subject
	Mode events.HoldMode `json:"mode"`
	// Since is the version of the entry that gave it the right to write, or else opened it.
	Since events.Position `json:"since"`
	// Spoiled says that a write was refused: the hold ends with the client's recovery.
	Spoiled bool `json:"spoiled,omitempty"`
	// HandedOver says that the owner has ended its right to write.
	HandedOver bool `json:"handed_over,omitempty"`
}

// Operation is a request whose start is in the journal. Whoever finishes it, it counts as the client's then.
type Operation struct {
	Started events.Position `json:"started"`
	Version events.Position `json:"version,omitzero"` // of a replay
	Request events.Request  `json:"request"`
	Made    events.ImageID  `json:"made,omitempty"`
	Orphan  events.ImageID  `json:"orphan,omitempty"`
}

// Effective returns a policy with its defaults.
func Effective(p events.ClientPolicy) events.ClientPolicy {
	p.Window, p.KeepFor, p.KeepMost = cmp.Or(p.Window, 15*time.Second), cmp.Or(p.KeepFor, 7*24*time.Hour), cmp.Or(p.KeepMost, 1024)
	return p
}

// Empty reports whether the table says nothing.
func (t *Table) Empty() bool {
	return len(t.Clients) == 0 && len(t.Orphans)+len(t.Replayed)+len(t.Cleared) == 0 && !t.Recovering && t.Policy == events.ClientPolicy{}
}

// Clone returns a table that shares nothing with this one that a fold changes.
func (t *Table) Clone() Table {
	clone := *t
	clone.Clients, clone.Orphans = maps.Clone(t.Clients), slices.Clone(t.Orphans)
	clone.Replayed, clone.Cleared = maps.Clone(t.Replayed), maps.Clone(t.Cleared)
	for id, c := range clone.Clients {
		clone.Clients[id] = c.Clone()
	}
	return clone
}

// Clone is that of [Table]. It returns nil for nil.
func (c *Client) Clone() *Client {
	if c == nil {
		return nil
	}
	clone := *c
	clone.Outcomes, clone.Holds = slices.Clone(c.Outcomes), slices.Clone(c.Holds)
	return &clone
}

// Sound reports whether a table that comes from outside can be folded on.
func (t *Table) Sound() bool {
	for id, c := range t.Clients {
		if c == nil || c.ID != id || len(c.Outcomes) > OutcomesMax {
			return false
		}
	}
	return true
}

// Holder is a hold with its client.
type Holder struct {
	Hold
	Client events.ClientID
	Name   string
}

// Holders returns the holds that are asked for, by client.
func (t *Table) Holders(of func(Hold) bool) (all []Holder) {
	for _, c := range t.Clients {
		for _, h := range c.Holds {
			if of(h) {
				all = append(all, Holder{h, c.ID, c.Name})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Holder) int { return cmp.Compare(a.Client, b.Client) })
	return all
}
