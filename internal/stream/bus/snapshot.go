package bus

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
)

// Snapshot is a complete snapshot of a control stream; see [events.StreamSnapshot]. The zero value is none.
type Snapshot struct {
	End      events.StreamSnapshotEnded
	Sequence uint64 // of End; a reader continues after it
	Kept     []events.KeptFact
	// Messages are the stream's messages from the snapshot's beginning to its end, including its own.
	Messages []Message
}

// restored converts a snapshot of a control stream into the single fact that readers receive. That fact holds the facts
// that compaction has kept, followed by the facts that were published while the snapshot was being written. decode
// returns nil for a message that should be skipped.
func (s Snapshot) restored(decode func(Message) events.Fact) *events.StreamSnapshot {
	out := &events.StreamSnapshot{Stream: s.End.Stream, Begun: s.End.Begun, Facts: make([]events.SequencedFact, 0, len(s.Kept))}
	add := func(m Message) {
		if fact := decode(m); fact != nil {
			out.Facts = append(out.Facts, events.SequencedFact{Sequence: m.Sequence, Fact: fact})
		}
	}
	for _, k := range s.Kept {
		add(Message{Sequence: k.Sequence, Data: k.Data})
	}
	for _, m := range s.Messages {
		if m.Subject != partSubject(s.End.Stream) {
			add(m)
		}
	}
	return out
}

func begunSubject(stream string) string {
	return (&events.StreamSnapshotBegun{Stream: stream}).Subject()
}

func partSubject(stream string) string {
	return (&events.StreamSnapshotPart{Stream: stream}).Subject()
}

func endedSubject(stream string) string {
	return (&events.StreamSnapshotEnded{Stream: stream}).Subject()
}

// isUnreadable reports whether an error is that of a message or snapshot that this release cannot decode.
func isUnreadable(err error) bool {
	return errors.Is(err, events.ErrCorrupt) || errors.Is(err, events.ErrFormat)
}

// NewestSnapshot returns the newest complete snapshot of a control stream, or the zero Snapshot if the stream has none.
// If all snapshots are damaged and older messages have been purged, the stream's state cannot be rebuilt, and
// NewestSnapshot returns an error.
func (b *Bus) NewestSnapshot(ctx context.Context, stream string) (Snapshot, error) {
	if !slices.Contains(events.CompactedStreams(), stream) {
		return Snapshot{}, nil
	}
	for tried := uint64(0); ; {
		end, err := b.Last(ctx, stream, endedSubject(stream))
		if errors.Is(err, ErrNotFound) {
			return Snapshot{}, nil
		} else if err != nil {
			return Snapshot{}, err
		}
		if end.Sequence == tried { // the last snapshot is damaged, and no newer one has ended
			return b.searchSnapshot(ctx, stream)
		}
		s, err := b.readSnapshot(ctx, stream, end)
		if !errors.Is(err, ErrGap) && !isUnreadable(err) {
			return s, err
		}
		// The snapshot need not be damaged: a newer one may have ended meanwhile, and purged it. So look again.
		tried = end.Sequence
	}
}

// searchSnapshot scans a whole control stream for its newest readable snapshot. It is the fallback for a stream whose
// last "snapshot ended" message does not complete a valid snapshot. Any user with the right to publish could send such
// a message, and must not be able to stop a service permanently that way. Without a readable snapshot, it returns the
// zero Snapshot if the stream was never purged, and otherwise [ErrGap].
func (b *Bus) searchSnapshot(ctx context.Context, stream string) (Snapshot, error) {
	state, err := b.State(ctx, stream)
	if err != nil {
		return Snapshot{}, err
	}
	var ends []Message
	subject := endedSubject(stream)
	err = b.scan(ctx, stream, state.First, state.Last, func(m Message) {
		if m.Subject == subject {
			ends = append(ends, m)
		}
	})
	if err != nil {
		return Snapshot{}, err
	}
	for _, end := range slices.Backward(ends) {
		s, readErr := b.readSnapshot(ctx, stream, end)
		if !errors.Is(readErr, ErrGap) && !isUnreadable(readErr) {
			return s, readErr
		}
		err = errors.Join(err, readErr)
	}
	if state.First == 1 { // nothing was purged, so a reader needs no snapshot
		return Snapshot{}, nil
	}
	return Snapshot{}, fmt.Errorf("stream %s has no readable snapshot: %w", stream, errors.Join(ErrGap, err))
}

// scan calls f with the messages of a stream between the sequences from and to, inclusive. Unlike [Bus.ReadTo], it
// skips missing messages instead of failing.
func (b *Bus) scan(ctx context.Context, stream string, from, to uint64, f func(Message)) error {
	for {
		err := b.ReadTo(ctx, stream, from, to, func(m Message) error { f(m); return nil })
		var gap *GapError
		if !errors.As(err, &gap) || gap.Got <= gap.Want {
			return err
		}
		from = gap.Got
	}
}

// readSnapshot reads a snapshot of a control stream, given last, the message that ends the snapshot. That message names
// the sequence at which the snapshot began. The snapshot's parts lie in between, mixed with ordinary facts.
func (b *Bus) readSnapshot(ctx context.Context, stream string, last Message) (Snapshot, error) {
	fact, err := events.Unmarshal(last.Data)
	if err != nil {
		return Snapshot{}, err
	}
	end, ok := fact.(*events.StreamSnapshotEnded)
	valid := ok && end.Stream == stream &&
		0 < end.Begun && end.Begun < last.Sequence &&
		max(end.PurgeBelow, end.Barrier) <= end.Begun
	if !valid {
		return Snapshot{}, fmt.Errorf("message %d ends no snapshot: %w", last.Sequence, events.ErrCorrupt)
	}

	s := Snapshot{End: *end, Sequence: last.Sequence}
	var parts []*events.StreamSnapshotPart
	err = b.ReadTo(ctx, stream, end.Begun, last.Sequence, func(m Message) error {
		s.Messages = append(s.Messages, m)
		switch {
		case m.Sequence == end.Begun && m.Subject != begunSubject(stream):
			return fmt.Errorf("message %d begins no snapshot: %w", m.Sequence, events.ErrCorrupt)
		case m.Subject == partSubject(stream):
			fact, _ := events.Unmarshal(m.Data) // an unreadable part is a missing one
			if part, ok := fact.(*events.StreamSnapshotPart); ok {
				parts = append(parts, part)
			}
		}
		return nil
	})
	if err != nil {
		return Snapshot{}, err
	}
	s.Kept, err = events.JoinSnapshot(end, parts)
	if err != nil {
		return Snapshot{}, err
	}
	return s, nil
}

// factReader reads a stream for a state that is folded from it. It passes on each snapshot as one
// [events.StreamSnapshot]: at the start, when a snapshot ends, and when a purge has overtaken the reader.
type factReader struct {
	bus    *Bus
	stream string
	// decode returns nil for a message to be skipped. apply then gets that nil, and so learns of every sequence.
	decode func(Message) events.Fact
	apply  func(seq uint64, fact events.Fact) error

	next uint64 // zero until it is known where to start
	end  uint64 // the stream's last sequence when the start was looked up
}

// start moves the reader to the stream's newest snapshot, or to the stream's first message if there is no snapshot. The
// caller must have requested state before the call. A purge always follows the snapshot that allows it, so if state
// shows a purge, the later lookup here is certain to find that snapshot.
func (r *factReader) start(ctx context.Context, state State) error {
	r.end = state.Last
	s, err := r.newestSnapshot(ctx)
	switch {
	case err != nil:
		return err
	case s.Sequence == 0: // there is no snapshot
		return r.advance(state.First-1, nil)
	}
	return r.advance(s.Sequence, s.restored(r.decode))
}

// newestSnapshot returns the stream's newest snapshot. It waits indefinitely for a quorum.
func (r *factReader) newestSnapshot(ctx context.Context) (s Snapshot, err error) {
	err = retryWithoutQuorum(ctx, func() error {
		s, err = r.bus.NewestSnapshot(ctx, r.stream)
		return err
	})
	return s, err
}

func (r *factReader) advance(seq uint64, fact events.Fact) error {
	r.next = seq + 1
	return r.apply(seq, fact)
}

// follow passes the stream's facts to r.apply, from the sequence r.next on, until ctx ends. At the end of each snapshot
// it passes the whole snapshot as one fact. Its errors are those of [Bus.Follow].
func (r *factReader) follow(ctx context.Context) error {
	ended := endedSubject(r.stream)
	for {
		err := r.bus.follow(ctx, readSpec{stream: r.stream, last: r.end}, r.next, func(m Message) error {
			if m.Subject != ended {
				return r.advance(m.Sequence, r.decode(m))
			}
			// This message ends a snapshot. The reader has seen all its facts, but applies the snapshot anyway, so that
			// the state forgets what the snapshot has left out.
			s, err := r.bus.readSnapshot(ctx, r.stream, m)
			switch {
			case isUnreadable(err):
				return r.advance(m.Sequence, r.decode(m))
			case err != nil:
				return err
			}
			return r.advance(m.Sequence, s.restored(r.decode))
		})
		if !errors.Is(err, ErrGap) {
			return err
		}

		// A purge may have overtaken the reader, which then continues from the newest snapshot.
		s, lookupErr := r.newestSnapshot(ctx)
		switch {
		case lookupErr != nil:
			return lookupErr
		case s.Sequence < r.next: // no purge explains the gap
			return err
		}
		if err := r.advance(s.Sequence, s.restored(r.decode)); err != nil {
			return err
		}
	}
}

// FollowFacts calls f with the facts of a stream, until ctx ends, with the errors of [Bus.Follow]. f must handle
// [events.StreamSnapshot]. caughtUp is called once, when f has seen all that the stream held at the start. An
// undecodable message is logged and skipped: a user with the right to publish must not be able to stop a service
// permanently. Use a [Fold] to wait for a state or to publish on it.
func (b *Bus) FollowFacts(ctx context.Context, stream string, caughtUp func(), f func(seq uint64, fact events.Fact) error) error {
	state, err := b.awaitState(ctx, stream)
	if err != nil {
		return err
	}
	return b.followFacts(ctx, stream, state, func() error { caughtUp(); return nil }, f)
}

// ReadFacts is [Bus.FollowFacts] up to the stream's current end.
func (b *Bus) ReadFacts(ctx context.Context, stream string, f func(seq uint64, fact events.Fact)) error {
	state, err := b.State(ctx, stream)
	if err != nil {
		return err
	}
	err = b.followFacts(ctx, stream, state, func() error { return errReadEnough }, func(seq uint64, fact events.Fact) error {
		f(seq, fact)
		return nil
	})
	if errors.Is(err, errReadEnough) {
		return nil
	}
	return err
}

// followFacts calls f with the facts of a stream, beginning with its newest snapshot, until ctx ends or f fails. state
// is the stream's state, requested just before. caughtUp is called once, when f has seen all facts up to state.Last. If
// caughtUp returns an error, followFacts ends with that error.
func (b *Bus) followFacts(
	ctx context.Context, stream string, state State, caughtUp func() error, f func(uint64, events.Fact) error,
) error {
	catchingUp := true
	r := &factReader{bus: b, stream: stream}
	r.decode = func(m Message) events.Fact {
		fact, err := events.Unmarshal(m.Data)
		if err != nil {
			b.log.Error("skipping an unreadable message", "stream", stream, "sequence", m.Sequence, "error", err)
		}
		return fact
	}
	r.apply = func(seq uint64, fact events.Fact) error {
		if fact != nil {
			if err := f(seq, fact); err != nil {
				return err
			}
		}
		if !catchingUp || seq < state.Last {
			return nil
		}
		catchingUp = false
		return caughtUp()
	}
	if err := r.start(ctx, state); err != nil {
		return err
	}
	return r.follow(ctx)
}
