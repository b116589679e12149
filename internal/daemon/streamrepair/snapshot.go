package streamrepair

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// firstNeeded returns the first message that the readers of a stream need, and its newest complete snapshot. What lies
// before that snapshot may have holes, and is no damage. unusable is set if the stream was purged, and no snapshot is
// complete.
func firstNeeded(ctx context.Context, b *bus.Bus, stream string) (first uint64, end events.StreamSnapshotEnded, unusable bool, err error) {
	snapshot, err := b.NewestSnapshot(ctx, stream)
	switch {
	case errors.Is(err, bus.ErrGap):
		return 0, end, true, nil
	case stream == events.StreamPools: // its barrier is the site's identity
		return snapshot.End.Barrier, snapshot.End, false, err
	}
	return snapshot.End.Begun, snapshot.End, false, err
}

// unpack replaces the messages of snapshots by the facts that their readable parts hold, in their original order. A
// part may supply a fact whose own message is unreadable, and the other way round.
func (rem *remnant) unpack() {
	var facts []bus.Message
	for _, m := range rem.messages {
		fact, _ := events.Unmarshal(m.Data)
		switch f := fact.(type) {
		case *events.StreamSnapshotPart:
			// A fact without a sequence was made for the snapshot, and sums up all that came before the snapshot began.
			for _, k := range f.Facts {
				facts = append(facts, bus.Message{Sequence: cmp.Or(k.Sequence, f.Begun), Data: k.Data})
			}
			rem.compacted = true
		case *events.StreamSnapshotBegun, *events.StreamSnapshotEnded, *events.BarrierRaised:
			rem.compacted = true
		default:
			facts = append(facts, m)
		}
	}
	if !rem.compacted {
		return
	}
	slices.SortStableFunc(facts, func(a, b bus.Message) int { return cmp.Compare(a.Sequence, b.Sequence) })
	rem.messages = slices.CompactFunc(facts, func(a, b bus.Message) bool { return a.Sequence == b.Sequence && bytes.Equal(a.Data, b.Data) })
}

// refillCompacted is [remnant.refill] for a compacted stream. The new stream continues after the old one's end, with a
// barrier and a snapshot of all that is readable. Readers take that for a compaction.
func (rem remnant) refillCompacted(facts []events.Fact) (rebuiltStream, error) {
	r := rebuiltStream{Stream: rem.Stream, first: rem.last + 1}
	var kept []events.KeptFact
	for _, m := range rem.messages {
		kept = append(kept, events.KeptFact{Sequence: m.Sequence, Data: m.Data})
	}
	var identity *events.SiteNumbered
	for _, fact := range facts {
		if f, ok := fact.(*events.SiteNumbered); ok {
			identity = f
		}
	}

	head := events.Barrier(rem.Name, identity)
	r.begun = r.first + uint64(len(head))
	parts, end := events.SplitSnapshot(rem.Name, r.begun, kept)
	end.Barrier = r.first
	end.At = now()
	head = append(head, &events.StreamSnapshotBegun{Stream: rem.Name, At: end.At})
	for _, part := range parts {
		head = append(head, part)
	}
	err := r.add(slices.Concat(head, []events.Fact{end}, facts))
	return r, err
}

// store creates the stream, and purges the gap subject before its snapshot, if it has both.
func (r rebuiltStream) store(ctx context.Context, b *bus.Bus) error {
	if err := b.Refill(ctx, r.Stream, r.first, r.messages); err != nil {
		return err
	}
	if gap := events.GapSubject(r.Name); r.begun > 0 && gap != "" {
		return b.Purge(ctx, r.Name, gap, r.begun)
	}
	return nil
}
