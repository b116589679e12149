// Package clienttable is a directory's record of its clients, the gateways and programs whose requests are numbered.
// For each it has the last request, the recent outcomes and the open images. It corresponds to Lustre's last_rcvd, and
// is a pure fold over the journal. Every copy maintains it, so the next owner, at any node or site, can determine which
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
	// Replayed has the position of the last replayed request to each image, because a replay keeps its old version.
	Replayed map[events.ImageID]events.Position `json:"replayed,omitempty"`
	Orphans  []events.ImageID                   `json:"orphans,omitempty"`
	// Cleared has the position of the last [events.ImageCleared] of each image.
	Cleared map[events.ImageID]events.Position `json:"cleared,omitempty"`
	// Dismissed are the latest clients that the owner has removed, oldest first. A stored table may lack some.
	Dismissed []Dismissed `json:"dismissed,omitempty"`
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
	// Spoiled is set if an operation was refused; compare [Hold.Spoiled].
	Spoiled bool `json:"spoiled,omitempty"`
	// Evicted lasts until the client opens something again or requests an operation. Reason explains the last refusal or
	// eviction.
	Evicted   bool            `json:"evicted,omitempty"`
	EvictedAt events.Position `json:"evicted_at,omitzero"`
	Reason    string          `json:"reason,omitempty"`
	Refused   uint64          `json:"refused,omitempty"` // requests
	// EvictedFrom has the version of its eviction from each image. An element lasts until the client opens that image
	// again, or an operator clears the image. It only informs, so a stored table may lack it.
	EvictedFrom map[events.ImageID]events.Position `json:"evicted_from,omitempty"`
}

// Outcome is the result of a request, with the versions that a replay must name.
type Outcome struct {
	Number  uint64            `json:"number"`
	Version events.Position   `json:"version"`
	Before  []events.Position `json:"before,omitempty"`
	Refused bool              `json:"refused,omitempty"`
	Made    events.ImageID    `json:"made,omitempty"` // the id of the image that the request created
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
	p.Window = cmp.Or(p.Window, 15*time.Second)
	p.KeepFor = cmp.Or(p.KeepFor, 7*24*time.Hour)
	p.KeepMost = cmp.Or(p.KeepMost, 1024)
	return p
}

// Empty reports whether the table has no content.
func (t *Table) Empty() bool {
	records := len(t.Clients) + len(t.Orphans) + len(t.Replayed) + len(t.Cleared) + len(t.Dismissed)
	return records == 0 && !t.Recovering && t.Policy == events.ClientPolicy{}
}

// Clone returns a copy of the table. Entries can be applied to either table without affecting the other.
func (t *Table) Clone() Table {
	clone := *t
	clone.Clients = maps.Clone(t.Clients)
	clone.Orphans = slices.Clone(t.Orphans)
	clone.Replayed = maps.Clone(t.Replayed)
	clone.Cleared = maps.Clone(t.Cleared)
	clone.Dismissed = slices.Clone(t.Dismissed)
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
	clone.Outcomes = slices.Clone(c.Outcomes)
	clone.Holds = slices.Clone(c.Holds)
	clone.EvictedFrom = maps.Clone(c.EvictedFrom)
	return &clone
}

// FullyEvicted reports whether the client was evicted, and has no hold left.
func (c *Client) FullyEvicted() bool { return c.Evicted && len(c.Holds) == 0 }

// Valid reports whether entries can safely be applied to a table from an untrusted source: each client is stored under
// its own ID, and no list exceeds its bound.
func (t *Table) Valid() bool {
	for id, c := range t.Clients {
		if c == nil || c.ID != id || len(c.Outcomes) > OutcomesMax {
			return false
		}
	}
	tooManyRefusals := func(d Dismissed) bool { return len(d.Refusals) > OutcomesMax }
	return len(t.Dismissed) <= dismissedMax && !slices.ContainsFunc(t.Dismissed, tooManyRefusals)
}

// ClientHold is a hold with its client.
type ClientHold struct {
	Hold
	Client events.ClientID
	Name   string
}

// Holds returns the holds that match, sorted by client.
func (t *Table) Holds(match func(Hold) bool) (all []ClientHold) {
	for _, c := range t.Clients {
		for _, h := range c.Holds {
			if match(h) {
				all = append(all, ClientHold{Hold: h, Client: c.ID, Name: c.Name})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b ClientHold) int { return cmp.Compare(a.Client, b.Client) })
	return all
}

// Concerns reports whether an entry can change a table.
func Concerns(e *events.Entry) bool {
	_, finish := e.Event.(events.OperationFinished)
	return finish || e.Request.Client != 0 || e.Notice != nil
}

// Fold updates the table with the journal entry e, which is at the given position. An entry about an unknown client is
// ignored, because a stored table may have missed the entries with which clients joined.
func (t *Table) Fold(e *events.Entry, position events.Position) {
	c := t.Clients[e.Request.Client]
	version := cmp.Or(e.Version, position) // a replay keeps its old version
	switch event := e.Event.(type) {
	case events.OperationStarted:
		if c != nil {
			c.Begun = startedOperation(e, event.Intent, position)
		}
	case events.OperationFinished:
		t.finishOperation(event, position, Outcome{Version: version, Before: e.Before})
	default:
		if c != nil {
			c.recordOutcome(e.Request, position, Outcome{Version: version, Before: e.Before})
		}
		if e.Notice != nil {
			t.applyNotice(e.Notice, version, e.Request.Client != 0)
		}
	}
}

// startedOperation returns the record of a client's operation whose first entry is e. The record notes the image that
// the operation creates or orphans, because the table needs it when the operation finishes.
func startedOperation(e *events.Entry, intent events.Event, position events.Position) *Operation {
	o := &Operation{Started: position, Version: e.Version, Request: e.Request}
	if created, ok := intent.(events.ImageCreated); ok {
		o.Made = created.Image
	}
	if e.Notice != nil && e.Notice.What == events.ImageOrphaned {
		o.Orphan = e.Notice.Image
	}
	return o
}

// finishOperation applies an operation's second entry to the client that requested the operation, if there is one. If
// the operation has succeeded, it records the outcome as the client's newest request, and records an image that has
// become an orphan. A failed operation leaves no outcome.
func (t *Table) finishOperation(e events.OperationFinished, position events.Position, outcome Outcome) {
	for _, c := range t.Clients {
		o := c.Begun
		if o == nil || o.Started != e.Started {
			continue
		}
		c.Begun = nil
		if e.Failure != "" {
			return
		}
		outcome.Made = o.Made
		if outcome.Version >= c.EvictedAt { // an operation ends an eviction, unless it is a replay from before the eviction
			c.Evicted = false
		}
		c.recordOutcome(o.Request, position, outcome)
		if o.Orphan != 0 {
			t.Orphans = append(t.Orphans, o.Orphan)
		}
	}
}

// recordOutcome records the client's newest request, and drops the outcomes that the client has already received.
func (c *Client) recordOutcome(request events.Request, position events.Position, o Outcome) {
	// Drop at least enough outcomes to make room. The client has received all outcomes up to request.Answered.
	received := max(0, len(c.Outcomes)+1-OutcomesMax)
	for received < len(c.Outcomes) && c.Outcomes[received].Number <= request.Answered {
		received++
	}
	o.Number = request.Number
	o.Refused = request.Refused
	o.Before = slices.Clone(o.Before) // it aliases the message
	c.Last = request.Number
	c.Position = position
	c.Outcomes = append(c.Outcomes[received:], o)
	if request.Refused {
		c.Refused++
	}
}

// applyNotice applies a notice, which is the part of a journal entry that changes the table of clients. version is the
// entry's version. requested is set if the entry is a client's request, and not a decision of the owner.
func (t *Table) applyNotice(n *events.Notice, version events.Position, requested bool) {
	switch n.What {
	case events.RecoveryBegan, events.RecoveryEnded:
		t.Recovering = n.What == events.RecoveryBegan
	case events.ClientsConfigured:
		t.Policy = n.Policy
	case events.ImageCleared:
		if t.Cleared == nil {
			t.Cleared = map[events.ImageID]events.Position{}
		}
		t.Cleared[n.Image] = version
		for _, c := range t.Clients {
			c.endEviction(n.Image, version)
		}
	case events.ClientJoined:
		if t.Clients == nil {
			t.Clients = map[events.ClientID]*Client{}
		}
		t.Clients[n.Client] = &Client{ID: n.Client, Name: n.Text, Line: n.Line, Last: n.Last, Joined: version, Position: version}
		t.readmit(t.Clients[n.Client])
	case events.ClientLeft:
		if c := t.Clients[n.Client]; c != nil && c.Line == n.Line {
			t.dismiss(c)
		}
		delete(t.Clients, n.Client)
	default:
		if c := t.Clients[n.Client]; c != nil {
			c.applyNotice(n, version, requested)
		}
	}
}

// applyNotice updates the client's record with a notice, the part of a journal entry that reports a hold, an eviction,
// a refusal or an absence. A notice without an image is about the client as a whole. requested is set if the client
// itself asked for the change, and not the owner.
func (c *Client) applyNotice(n *events.Notice, version events.Position, requested bool) {
	switch n.What {
	case events.ClientMissed: // a recovery went on without the client, so the journal may lack its requests after n.Gap
		c.Gap = n.Gap
	case events.ClientReturned:
		c.Gap = 0
	case events.ClientEvicted:
		c.Evicted = true
		c.EvictedAt = version
		c.Reason = n.Text
		if n.Image == 0 {
			c.Spoiled = false
		}
		c.evict(n.Image, version)
	case events.RequestRefused:
		// A refused write names its image, and marks the hold on it as spoiled. A refused operation names no image, and
		// marks the whole client.
		c.Reason = n.Text
		if n.Image == 0 {
			c.Spoiled = true
		}
		subject := Subject{Image: n.Image, Snapshot: n.Snapshot}
		for i := range c.Holds {
			if c.Holds[i].Subject == subject {
				c.Holds[i].Spoiled = true
			}
		}
	case events.ImageHeld:
		subject := Subject{Image: n.Image, Snapshot: n.Snapshot}
		handedOver := !requested && n.Mode == events.Reserving // the owner has revoked the client's right to write
		c.setHold(Hold{Subject: subject, Mode: n.Mode, Since: version, HandedOver: handedOver})

		// Opening something ends an eviction, unless the request is a replay from before that.
		opens := requested && n.Mode != events.Unheld
		if opens && version >= c.EvictedAt {
			c.Evicted = false
		}
		if opens && n.Snapshot == 0 {
			c.endEviction(n.Image, version)
		}
	default:
	}
}

// evict ends the client's holds on an image, or on all images if image is zero. It records each lost image in
// c.EvictedFrom, with the version of the eviction.
func (c *Client) evict(image events.ImageID, version events.Position) {
	// A named image counts as lost even if the client has no hold on it here, because the journal may have lost the hold.
	lost := []events.ImageID{image}
	c.Holds = slices.DeleteFunc(c.Holds, func(h Hold) bool {
		if image == 0 && h.Snapshot == 0 {
			lost = append(lost, h.Image)
		}
		return image == 0 || h.Image == image
	})
	for _, id := range lost {
		if id == 0 {
			continue
		}
		if c.EvictedFrom == nil {
			c.EvictedFrom = map[events.ImageID]events.Position{}
		}
		c.EvictedFrom[id] = version
	}
}

// endEviction forgets that the client was evicted from an image, because an entry of the given version has opened or
// cleared the image. The eviction stays if it is newer than that version. This can happen for a replayed request, which
// keeps its old version.
func (c *Client) endEviction(image events.ImageID, version events.Position) {
	if version >= c.EvictedFrom[image] {
		delete(c.EvictedFrom, image)
	}
	if len(c.EvictedFrom) == 0 {
		c.EvictedFrom = nil // so that the record equals itself after it was stored and loaded
	}
}

// setHold adds h to the client's holds, or replaces its hold on the same image or snapshot. The mode [events.Unheld]
// removes the hold.
func (c *Client) setHold(h Hold) {
	i := slices.IndexFunc(c.Holds, func(other Hold) bool { return other.Subject == h.Subject })
	switch {
	case h.Mode == events.Unheld && i >= 0:
		c.Holds = slices.Delete(c.Holds, i, i+1)
	case h.Mode == events.Unheld:
	case i < 0:
		c.Holds = append(c.Holds, h)
	case c.Holds[i].Mode >= events.Writing && h.Mode >= events.Writing:
		// The client keeps its right to write, and at most gains or loses a lease. So the rest of the hold stays.
		c.Holds[i].Mode = h.Mode
	default:
		c.Holds[i] = h
	}
}

// RecordReplay records, for each of the images, the position of an entry with which a client has replayed a request
// that the journal had lost. A replay keeps its old version, so the images' versions do not show this position.
func (t *Table) RecordReplay(position events.Position, images ...events.ImageID) {
	if t.Replayed == nil {
		t.Replayed = map[events.ImageID]events.Position{}
	}
	for _, id := range images {
		t.Replayed[id] = position
	}
}

// Prune drops the records of images that no longer exist.
func (t *Table) Prune(exists func(events.ImageID) bool) {
	t.Orphans = slices.DeleteFunc(t.Orphans, func(id events.ImageID) bool { return !exists(id) })
	gone := func(id events.ImageID, _ events.Position) bool { return !exists(id) }
	maps.DeleteFunc(t.Replayed, gone)
	maps.DeleteFunc(t.Cleared, gone)
	for _, c := range t.Clients {
		c.Holds = slices.DeleteFunc(c.Holds, func(h Hold) bool { return !exists(h.Image) })
		maps.DeleteFunc(c.EvictedFrom, gone)
		if len(c.EvictedFrom) == 0 {
			c.EvictedFrom = nil
		}
	}
}
