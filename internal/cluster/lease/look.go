package lease

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// RequestTimeout bounds a request to the log about a lease. A request to a dead leader is never answered, and a retry
// is harmless.
const AskTime = 400 * time.Millisecond

// Record is the message that the subject of a lease holds; zero if there is none.
type Record struct {
	Sequence    uint64
	Incarnation string
	Attempt     uint64 // of a renewal
	Ended       bool
}

// Supersedes reports whether the record proves the end of the lease that an incarnation held at a sequence.
func (r Record) Supersedes(incarnation string, held uint64) bool {
	if r.Incarnation == incarnation {
		return r.Ended
	}
	return r.Sequence > held
}

// Read reads the subject of a lease. A partitioned leader may return a stale record.
func Look(ctx context.Context, b *bus.Bus, node, service string) (Record, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*AskTime) // two requests
	defer cancel()
	m, err := b.Last(ctx, events.StreamPositions, events.LeaseSubject(node, service))
	if errors.Is(err, bus.ErrNotFound) {
		return Record{}, nil
	}
	if err != nil {
		return Record{}, err
	}
	fact, _ := events.Unmarshal(m.Data) // an unreadable record must expire like another incarnation's renewal
	switch f := fact.(type) {
	case *events.LeaseRenewed:
		return Record{Sequence: m.Sequence, Incarnation: f.Incarnation, Attempt: f.Attempt}, nil
	case *events.LeaseEnded:
		return Record{Sequence: m.Sequence, Incarnation: f.Incarnation, Ended: true}, nil
	}
	return Record{Sequence: m.Sequence}, nil
}

// Replace stores a fact about a lease on the condition that it follows the record at a sequence.
func Replace(ctx context.Context, b *bus.Bus, sequence uint64, f events.Fact) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, AskTime)
	defer cancel()
	return b.PublishOver(ctx, events.StreamPositions, sequence, f)
}
