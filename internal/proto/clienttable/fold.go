package clienttable

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
)

// Concerns reports whether an entry can change a table.
func Concerns(e *events.Entry) bool {
	_, finish := e.Event.(events.OperationFinished)
	return finish || e.Request.Client != 0 || e.Notice != nil
}

// Fold applies the entry at a position. An entry about an unknown client is ignored, because a copy that an older
// release maintained for a while has missed the joins.
func (t *Table) Fold(e *events.Entry, position events.Position) {
	c, version := t.Clients[e.Request.Client], cmp.Or(e.Version, position)
	switch event := e.Event.(type) {
	case events.OperationStarted:
		if c != nil {
			c.Begun = startedOperation(e, event.Intent, position)
		}
	case events.OperationFinished:
		t.finish(event, position, Outcome{Version: version, Before: e.Before})
	default:
		if c != nil {
			c.executed(e.Request, position, Outcome{Version: version, Before: e.Before})
		}
		if e.Notice != nil {
			t.notice(e.Notice, version, e.Request.Client != 0)
		}
	}
}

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

func (t *Table) finish(e events.OperationFinished, position events.Position, outcome Outcome) {
	for _, c := range t.Clients {
		o := c.Begun
		if o == nil || o.Started != e.Started {
			continue
		}
		if c.Begun = nil; e.Failure != "" {
			return
		}
		outcome.Made, c.Evicted = o.Made, c.Evicted && outcome.Version < c.EvictedAt
		c.executed(o.Request, position, outcome)
		if o.Orphan != 0 {
			t.Orphans = append(t.Orphans, o.Orphan)
		}
	}
}

func (c *Client) executed(request events.Request, position events.Position, o Outcome) {
	received := max(0, len(c.Outcomes)+1-OutcomesMax)
	for received < len(c.Outcomes) && c.Outcomes[received].Number <= request.Answered {
		received++
	}
	o.Number, o.Refused, o.Before = request.Number, request.Refused, slices.Clone(o.Before) // Before aliases the message
	c.Last, c.Position, c.Outcomes = request.Number, position, append(c.Outcomes[received:], o)
	if request.Refused {
		c.Refused++
	}
}

// notice applies a notice. requested is set if it is a client's request.
func (t *Table) notice(n *events.Notice, version events.Position, requested bool) {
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
	case events.ClientJoined:
		if t.Clients == nil {
			t.Clients = map[events.ClientID]*Client{}
		}
		t.Clients[n.Client] = &Client{ID: n.Client, Name: n.Text, Line: n.Line, Last: n.Last, Joined: version, Position: version}
	case events.ClientLeft:
		delete(t.Clients, n.Client)
	default:
		if c := t.Clients[n.Client]; c != nil {
			c.notice(n, version, requested)
		}
	}
}

func (c *Client) notice(n *events.Notice, version events.Position, requested bool) {
	switch n.What {
	case events.ClientMissed:
		c.Gap = n.Gap
	case events.ClientReturned:
		c.Gap = 0
	case events.ClientEvicted:
		c.Evicted, c.EvictedAt, c.Reason, c.Spoiled = true, version, n.Text, c.Spoiled && n.Image != 0
		c.Holds = slices.DeleteFunc(c.Holds, func(h Hold) bool { return n.Image == 0 || h.Image == n.Image })
	case events.RequestRefused:
		c.Reason, c.Spoiled = n.Text, c.Spoiled || n.Image == 0
		for i := range c.Holds {
			c.Holds[i].Spoiled = c.Holds[i].Spoiled || c.Holds[i].Subject == Subject{n.Image, n.Snapshot}
		}
	case events.ImageHeld:
		c.hold(Hold{Subject: Subject{n.Image, n.Snapshot}, Mode: n.Mode, Since: version, HandedOver: !requested && n.Mode == events.Reserving})
		c.Evicted = c.Evicted && (!requested || version < c.EvictedAt || n.Mode == events.Unheld)
	default:
	}
}

func (c *Client) hold(h Hold) {
	i := slices.IndexFunc(c.Holds, func(other Hold) bool { return other.Subject == h.Subject })
	switch {
	case h.Mode == events.Unheld && i >= 0:
		c.Holds = slices.Delete(c.Holds, i, i+1)
	case h.Mode == events.Unheld:
	case i < 0:
		c.Holds = append(c.Holds, h)
	case min(c.Holds[i].Mode, h.Mode) >= events.Writing: // the right is the same, with or without a lease
		c.Holds[i].Mode = h.Mode
	default:
		c.Holds[i] = h
	}
}

// Replay records that the entry at a position has given images an older version.
func (t *Table) Replay(position events.Position, images ...events.ImageID) {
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
	}
}
