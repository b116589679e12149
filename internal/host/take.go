package host

import (
	"context"
	"errors"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/stream/bus"
)

// Message is a message of another copy's journal.
type Message struct {
	Decoded  events.JournalMessage
	Data     []byte
	Sequence uint64 // in that journal
}

// WhileFull calls store again for as long as that returns [bus.ErrFull], or until ctx ends.
type WhileFull func(ctx context.Context, store func() error) error

// Accept appends a message that continues the copy's history to its journal, and passes it to the applier. This is the
// commit point of following: from here on the message survives the death of this process. A borrowed journal already
// has the message.
func (c *Copy) Take(ctx context.Context, m Message, whileFull WhileFull) error {
	if err := c.Tail.Room(ctx, len(m.Data)); err != nil {
		return err
	}
	defer c.Tail.Return(len(m.Data))
	if b, ok := m.Decoded.(*events.Batch); ok {
		grows := c.Replica.Growth(b.Entries...)
		c.Tail.Grow(grows)
		defer c.Tail.Grow(-grows)
	}
	if err := c.tryAccept(ctx, m); !errors.Is(err, bus.ErrFull) { // allocates no closure while there is space
		return err
	}
	return whileFull(ctx, func() error { return c.tryAccept(ctx, m) })
}

// CheckStagingSpace returns [bus.ErrFull] while a staging copy must wait for space. The applier's account already
// includes the messages passed to it.
func (c *Copy) RoomToFill() error {
	if !c.staging {
		return nil
	}
	return c.Dir.Service.Bus.FitsBackground(0)
}

// tryAccept is one attempt of Accept.
func (c *Copy) tryAccept(ctx context.Context, m Message) (err error) {
	sequence := m.Sequence
	switch {
	case c.staging && useOf(m.Decoded) == diskspace.Release:
		err = c.RoomToFill()
	case c.borrowed: // the images need space even without an append
		err = c.Dir.Service.Bus.Room(useOf(m.Decoded))
	default:
		sequence, err = c.append(ctx, m)
	}
	if err == nil {
		c.Tail.Logged(m.Decoded, sequence, len(m.Data))
	}
	return err
}

func (c *Copy) append(ctx context.Context, m Message) (sequence uint64, err error) {
	if err := c.Journal.Room(useOf(m.Decoded), c.Tail.Promised()); err != nil {
		return 0, err
	}
	subject := events.EntriesSubject
	if _, isTag := m.Decoded.(*events.TagClaimed); isTag {
		subject = events.TagSubject
	}
	return c.Journal.Append(ctx, subject(c.Dir.Service.Node.Site.Name, c.Dir.ID), m.Data, c.Tail.LastSequence())
}

// useOf returns the space class of a replicated message. It may use more of the reserve than it could at its owner: of
// two equal disks the replica's may be fuller, and the entries that free space come after this message.
func useOf(m events.JournalMessage) diskspace.Use {
	batch, ok := m.(*events.Batch)
	if ok && slices.ContainsFunc(batch.Entries, carriesData) {
		return diskspace.Release
	}
	return diskspace.Placed
}

func carriesData(e events.Entry) bool {
	_, frees := e.Event.(events.Discarded)
	_, _, _, changes := events.Range(e.Event)
	return changes && !frees
}
