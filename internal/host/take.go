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

// Take stores a message that continues the copy's history in its journal, and hands it to the tail. This is the
// commit point of following: from here on the message survives the death of this process. A copy that borrows its
// journal has it there already.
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
	if err := c.store(ctx, m); !errors.Is(err, bus.ErrFull) { // no closure is allocated while there is room
		return err
	}
	return whileFull(ctx, func() error { return c.store(ctx, m) })
}

// RoomToFill returns [bus.ErrFull] while a copy that is prepared beside another has to wait for room. The tail's
// account counts what it was handed.
func (c *Copy) RoomToFill() error {
	if !c.prepared {
		return nil
	}
	return c.Dir.Service.Bus.FitsBackground(0)
}

// store is one try of Take.
func (c *Copy) store(ctx context.Context, m Message) (err error) {
	sequence := m.Sequence
	switch {
	case c.prepared && useOf(m.Decoded) == diskspace.Release:
		err = c.RoomToFill()
	case c.borrowed: // the images need room all the same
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

// useOf says what room a message of a history wants. It goes deeper into the reserve than its
// owner let it: of two disks of one size the replica's may be the fuller one, and what makes
// room again lies behind it.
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
