package compactor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

const (
	// abandonAfter is the age at which another node's snapshot that has not ended is given up. A wrong clock only wastes a
	// round.
	abandonAfter = 5 * time.Minute
	// The pause between two looks for the notifier's event lies between these two.
	awaitDelayMin = 5 * time.Millisecond
	awaitDelayMax = time.Second
)

// round compacts one control stream. It publishes the beginning of a snapshot, reduces all earlier messages to the
// facts that are still needed, and publishes those facts in parts. A last message completes the snapshot. It then
// purges the messages that the snapshot replaces.
func (c *Compactor) round(ctx context.Context, s *stream) error {
	begun, identity, err := c.begin(ctx, s)
	if err != nil {
		return err
	}
	if err := c.awaitEvents(ctx, s.name, begun); err != nil {
		return err
	}
	facts, chain, err := c.reduce(ctx, s.name, begun)
	if err != nil {
		return fmt.Errorf("make a snapshot of stream %s: %w", s.name, err)
	}

	parts, end := events.SplitSnapshot(s.name, begun, facts)
	end.Barrier = identity
	end.Chain = chain
	end.At = statelog.Now()
	if end.PurgeBelow, err = c.cfg.Bus.PurgePoint(ctx, s.name, cmp.Or(identity, begun)); err != nil {
		return err
	}
	roomErr := c.makeRoom(ctx, s, end.Bytes)
	if roomErr != nil && s.state.Bytes+end.Bytes > s.state.MaxBytes { // a failure matters only if the snapshot does not fit
		return roomErr
	}

	// Each message is published on condition that no other snapshot has begun since.
	begunSubject := (&events.StreamSnapshotBegun{Stream: s.name}).Subject()
	publish := func(f events.Fact) error {
		_, err := c.cfg.Bus.PublishWhile(ctx, s.name, begunSubject, begun, f)
		return err
	}
	for _, part := range parts {
		if err := publish(part); err != nil {
			return err
		}
	}
	if err := publish(end); err != nil { // the commit point
		return err
	}
	c.cfg.Log.Info("a control stream has a new snapshot", "stream", s.name, "covers", begun-1, "facts", end.Facts, "bytes", end.Bytes)
	return c.purge(ctx, s)
}

// newest reads the last message on the subject of fact, and decodes it into fact. It returns the message's sequence, or
// zero if the subject has no message. If the message is of another kind, fact is left unchanged.
func newest[F any, P interface {
	*F
	events.Fact
}](ctx context.Context, b *bus.Bus, stream string, fact P) (uint64, error) {
	m, err := b.Last(ctx, stream, fact.Subject())
	if errors.Is(err, bus.ErrNotFound) {
		return 0, nil
	}
	decoded, _ := events.Unmarshal(m.Data)
	if f, ok := decoded.(P); ok {
		*fact = *f
	}
	return m.Sequence, err
}

// begin publishes the message that begins a snapshot of a stream. In POOLS it first repeats the site's identity. It
// returns the sequences of both. It returns errBusy or [bus.ErrOvertaken] if another node's policy service is already
// writing a snapshot.
func (c *Compactor) begin(ctx context.Context, s *stream) (begun, identity uint64, err error) {
	b := c.cfg.Bus
	last := events.StreamSnapshotBegun{Stream: s.name}
	previous, err := newest(ctx, b, s.name, &last)
	if err != nil {
		return 0, 0, err
	}
	unfinished := previous > s.snapshotAt
	if unfinished && last.Node != c.cfg.Node.Name && statelog.Now().Sub(last.At).Abs() < abandonAfter {
		return 0, 0, errBusy
	}

	// This purge drops nothing. It tests the permission, without which a snapshot would only take more room.
	if err := b.Purge(ctx, s.name, "", 0); err != nil {
		return 0, 0, err
	}
	if s.name == events.StreamPools {
		if identity, err = c.repeatIdentity(ctx); err != nil {
			return 0, 0, err
		}
	}
	beginning := &events.StreamSnapshotBegun{Stream: s.name, Node: c.cfg.Node.Name, At: statelog.Now()}
	begun, err = b.PublishOver(ctx, s.name, previous, beginning)
	return begun, identity, err
}

// repeatIdentity publishes the site's identity again, and returns its sequence. A starting process looks for the last
// message of that subject, and would found a new site if a purge had left none.
func (c *Compactor) repeatIdentity(ctx context.Context) (uint64, error) {
	return c.cfg.StateLog.Commit(ctx, events.StreamPools, func(st *state.State) (events.Fact, error) {
		id := st.Identity(c.cfg.Node.Site)
		return &events.SiteNumbered{Site: id.UUID, Name: id.Name, Number: id.Number, At: statelog.Now(), Compacted: true}, nil
	})
}

// awaitEvents waits until the notifier service has processed a stream up to the sequence begun, at which a snapshot
// begins. The notifier derives lifecycle events from individual facts, so those facts must not be purged before it has
// read them. It shows its progress by an event for the snapshot's beginning. awaitEvents fails if that event does not
// appear in time.
func (c *Compactor) awaitEvents(ctx context.Context, stream string, begun uint64) error {
	if stream == events.StreamPools { // no event is derived from it
		return nil
	}
	deadline := time.Now().Add(c.cfg.Timeouts.Events)
	for looks := 0; time.Now().Before(deadline); looks++ {
		event := events.LifecycleNoted{What: events.CompactionBegan, With: stream}
		if _, err := newest(ctx, c.cfg.Bus, events.StreamLifecycle, &event); err != nil {
			return err
		}
		if event.Cause != nil && event.Cause.Sequence >= begun {
			return nil
		}
		if !wait.Sleep(ctx, wait.Delay(awaitDelayMin, awaitDelayMax, looks)) {
			return ctx.Err()
		}
	}
	return fault.New(fault.NotReady, "no notifier service has published the events of stream %s", stream)
}

// reduce reads a stream's messages before the sequence begun, and returns the facts that a snapshot must keep of them.
// For the stream POOLS it also returns chain, a running hash of all messages that the snapshot replaces.
func (c *Compactor) reduce(ctx context.Context, stream string, begun uint64) (facts []events.KeptFact, chain []byte, err error) {
	b := c.cfg.Bus
	compaction := state.NewCompaction(stream)
	streamState, err := b.State(ctx, stream)
	if err != nil {
		return nil, nil, err
	}
	previous, err := b.NewestSnapshot(ctx, stream)
	if err != nil {
		return nil, nil, err
	}

	// Add the facts of the previous snapshot, and then the messages since its beginning.
	for _, k := range previous.Kept {
		compaction.Add(k.Sequence, k.Data)
	}
	var running events.MessageChain
	copy(running[:], previous.End.Chain)
	err = b.ReadTo(ctx, stream, max(previous.End.Begun, streamState.First), begun-1, func(m bus.Message) error {
		compaction.Add(m.Sequence, m.Data)
		if stream == events.StreamPools {
			running = running.Extend(m.Data)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	if stream == events.StreamPools {
		chain = running[:]
	}

	if err := c.drop(ctx, stream, compaction); err != nil {
		return nil, nil, err
	}
	facts, err = compaction.Facts()
	return facts, chain, err
}

// drop removes the facts about things that no longer exist at the site, such as removed directories, from a snapshot of
// a stream that is being built.
func (c *Compactor) drop(ctx context.Context, stream string, compaction *state.Compaction) error {
	// A removed directory that still has an entry in the site's queue of first syncs must stay in the snapshot. Its host
	// did not withdraw that entry, so only the fact that records the completed removal takes it out of the queue.
	queued := map[events.DirectoryID]bool{}
	if stream == events.StreamDirectories {
		err := c.cfg.Bus.Newest(ctx, events.StreamPositions, events.SyncSubject("*"), func(fact events.Fact) {
			if f, ok := fact.(*events.SyncQueued); ok {
				queued[f.Directory] = f.Standing != events.SyncLeft
			}
		})
		if err != nil {
			return err
		}
	}
	if err := c.cfg.StateLog.CatchUp(ctx, c.cfg.Timeouts.Quorum, statelog.Streams()...); err != nil {
		return err
	}
	c.cfg.StateLog.View(func(st *state.State) { compaction.Drop(st, queued, statelog.Now()) })
	return nil
}

// purge deletes the messages of a stream that its newest snapshot replaces, and records that snapshot in s. It does
// nothing if this process has already purged for that snapshot. It returns errBusy if a newer snapshot is completed
// meanwhile.
func (c *Compactor) purge(ctx context.Context, s *stream) error {
	b := c.cfg.Bus
	ended, err := newest(ctx, b, s.name, &events.StreamSnapshotEnded{Stream: s.name})
	if err != nil || ended == s.ended {
		return err
	}
	// The snapshot must be durable and complete before anything is purged. Its writer may have died before syncing it, and
	// a restarted server may have lost a part of it. So sync the stream, and then read the snapshot back.
	if err := b.Sync(ctx, s.name); err != nil {
		return err
	}
	snapshot, err := b.NewestSnapshot(ctx, s.name)
	switch {
	case err != nil:
		return err
	case snapshot.Sequence > ended:
		return errBusy // a newer snapshot has ended meanwhile, and may not be synced
	case snapshot.Sequence > 0:
		if err := purgeCovered(ctx, b, snapshot.End); err != nil {
			return err
		}
	}
	s.ended = ended
	s.snapshot = snapshot.End
	s.snapshotAt = snapshot.Sequence
	_ = c.makeRoom(ctx, s, 0) // for the stream's new size and limit; the next check reports a failure
	return nil
}

// purgeCovered deletes the messages that a completed snapshot replaces. In POOLS it first deletes the earlier records of
// the site's identity, so that only the one with [events.SiteNumbered].Compacted is left.
func purgeCovered(ctx context.Context, b *bus.Bus, end events.StreamSnapshotEnded) error {
	if end.Stream == events.StreamPools {
		if err := b.Purge(ctx, end.Stream, (&events.SiteNumbered{}).Subject(), end.Barrier); err != nil {
			return err
		}
	}
	return b.Purge(ctx, end.Stream, "", end.PurgeBelow)
}
