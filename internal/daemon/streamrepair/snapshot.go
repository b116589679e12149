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

// firstNeeded returns the sequence of the first message that the readers of a control stream need, and the closing fact
// of the stream's newest complete snapshot. Both are zero if there is no snapshot. Messages that are missing before
// first are no damage, because the snapshot replaces them. unusable is set if the stream was purged although no
// snapshot is complete.
func firstNeeded(ctx context.Context, b *bus.Bus, stream string) (first uint64, end events.StreamSnapshotEnded, unusable bool, err error) {
	snapshot, err := b.NewestSnapshot(ctx, stream)
	switch {
	case errors.Is(err, bus.ErrGap):
		return 0, end, true, nil
	case stream == events.StreamPools: // the site's identity, which readers need, is repeated before the snapshot
		return snapshot.End.Barrier, snapshot.End, false, err
	}
	return snapshot.End.Begun, snapshot.End, false, err
}

// unpack turns the readable messages of a compacted stream into a plain list of facts, in their original order. It
// replaces each part of a snapshot by the facts that the part holds, and drops duplicates. So a fact survives if either
// its own message or a snapshot's part with it is readable. If unpack finds messages of a compaction, it sets
// compacted.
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

// refillCompacted returns the repaired form of a damaged stream that has been compacted. The new stream begins after
// the old stream's last sequence. It holds a snapshot of all readable facts, and then the given facts. In POOLS the
// site's identity comes first. To its readers, that looks like an ordinary compaction.
func (rem remnant) refillCompacted(facts []events.Fact) (rebuiltStream, error) {
	r := rebuiltStream{Stream: rem.Stream, first: rem.last + 1}
	var kept []events.KeptFact
	for _, m := range rem.messages {
		kept = append(kept, events.KeptFact{Sequence: m.Sequence, Data: m.Data})
	}
	var head []events.Fact
	for _, fact := range facts {
		if f, ok := fact.(*events.SiteNumbered); ok {
			identity := *f
			identity.Compacted = true
			head = []events.Fact{&identity}
		}
	}

	parts, end := events.SplitSnapshot(rem.Name, r.first+uint64(len(head)), kept)
	end.Barrier = r.first
	end.At = now()
	head = append(head, &events.StreamSnapshotBegun{Stream: rem.Name, At: end.At})
	for _, part := range parts {
		head = append(head, part)
	}
	err := r.add(slices.Concat(head, []events.Fact{end}, facts))
	return r, err
}
