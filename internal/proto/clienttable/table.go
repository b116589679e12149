// Package clienttable is a directory's record of its clients, the gateways and programs whose requests are numbered.
// For each it has the last request, the recent outcomes and the open images. It corresponds to Lustre's last_rcvd, and
// is a pure fold over the journal. Every copy maintains it, so the next owner, at any node or site, can tell which
// requests it already has.
package clienttable

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/events"
)

// OutcomesMax bounds a client's unanswered requests.
const OutcomesMax = 256

// Table has the clients of one directory. The zero value is empty.
type Table struct {
	Clients map[events.ClientID]*Client `json:"clients,omitempty"`
	Policy  events.ClientPolicy         `json:"policy,omitzero"`
	// Recovering is set for the duration of a recovery, so that an interrupted one is resumed.
	Recovering bool `json:"recovering,omitempty"`
	// Replayed has the position of the last replay to each image, because the image's versions do not show that change.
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
	// Last and Position are the number and the position of its newest request in the journal.
	Last     uint64          `json:"last"`
	Position events.Position `json:"position"`
	Outcomes []Outcome       `json:"outcomes,omitempty"` // that it may not have received, oldest first
	Holds    []Hold          `json:"holds,omitempty"`
	Begun    *Operation      `json:"begun,omitempty"`
	// Gap is set once a recovery has proceeded without the client. Later recoveries do not wait for it.
	Gap events.Position `json:"gap,omitzero"`
	// Spoiled is as in [Hold], for an operation.
	Spoiled bool `json:"spoiled,omitempty"`
	// Evicted lasts until the client opens something again or requests an operation. Reason explains the last refusal or
	// eviction.
	Evicted   bool            `json:"evicted,omitempty"`
	EvictedAt events.Position `json:"evicted_at,omitzero"`
	Reason    string          `json:"reason,omitempty"`
	Refused   uint64          `json:"refused,omitempty"` // requests
}

// Outcome is the result of a request, with the versions that a replay must name.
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

// Hold is an image or a snapshot that a client has open.
type Hold struct {
	Subject
	Mode events.HoldMode `json:"mode"`
	// Since is the version of the entry that gave it the right to write, or else opened it.
	Since events.Position `json:"since"`
	// Spoiled is set if a write was refused. The hold then ends with the client's recovery.
	Spoiled bool `json:"spoiled,omitempty"`
	// HandedOver is set if the owner has revoked its right to write.
	HandedOver bool `json:"handed_over,omitempty"`
}

// Operation is a request whose start is in the journal. It counts as the client's request when it finishes, under any
// owner.
type Operation struct {
	Started events.Position `json:"started"`
	Version events.Position `json:"version,omitzero"` // of a replay
	Request events.Request  `json:"request"`
	Made    events.ImageID  `json:"made,omitempty"`
	Orphan  events.ImageID  `json:"orphan,omitempty"`
}

// Effective returns a policy with its defaults filled in.
func Effective(p events.ClientPolicy) events.ClientPolicy {
	p.Window, p.KeepFor, p.KeepMost = cmp.Or(p.Window, 15*time.Second), cmp.Or(p.KeepFor, 7*24*time.Hour), cmp.Or(p.KeepMost, 1024)
	return p
}

// Empty reports whether the table has no content.
func (t *Table) Empty() bool {
	return len(t.Clients) == 0 && len(t.Orphans)+len(t.Replayed)+len(t.Cleared) == 0 && !t.Recovering && t.Policy == events.ClientPolicy{}
}

// Clone returns a copy of the table that later folds do not affect.
func (t *Table) Clone() Table {
	clone := *t
	clone.Clients, clone.Orphans = maps.Clone(t.Clients), slices.Clone(t.Orphans)
	clone.Replayed, clone.Cleared = maps.Clone(t.Replayed), maps.Clone(t.Cleared)
	for id, c := range clone.Clients {
		clone.Clients[id] = c.Clone()
	}
	return clone
}

// Clone is like [Table.Clone]. It returns nil for nil.
func (c *Client) Clone() *Client {
	if c == nil {
		return nil
	}
	clone := *c
	clone.Outcomes, clone.Holds = slices.Clone(c.Outcomes), slices.Clone(c.Holds)
	return &clone
}

// Valid reports whether a table from an untrusted source is safe to fold on.
func (t *Table) Sound() bool {
	for id, c := range t.Clients {
		if c == nil || c.ID != id || len(c.Outcomes) > OutcomesMax {
			return false
		}
	}
	return true
}

// ClientHold is a hold with its client.
type Holder struct {
	Hold
	Client events.ClientID
	Name   string
}

// Holds returns the holds that match, sorted by client.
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
