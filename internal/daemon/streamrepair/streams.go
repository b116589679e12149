package streamrepair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// remnant is the readable part of one stream.
type remnant struct {
	events.Stream
	absent      bool
	damaged     bool
	first, last uint64 // sequences; last < first when it holds nothing
	readable    int    // how many of those can be read
	messages    []bus.Message
	lost        []string // the subjects of unreadable messages; only if the stream keeps the last message of each subject
	// compacted is set if the stream has snapshots; see [remnant.unpack]. snapshotAt is the time of the newest complete
	// one, or zero.
	compacted  bool
	snapshotAt events.Instant
}

// scan calls keep with each readable message of a control stream, from the first message that the stream's readers
// need. It returns the stream's range of sequences, and whether the stream is missing or damaged. The result does not
// hold the messages themselves.
func scan(ctx context.Context, b *bus.Bus, s events.Stream, keep func(bus.Message)) (remnant, error) {
	rem := remnant{Stream: s, first: 1}
	state, err := b.State(ctx, s.Name)
	if errors.Is(err, bus.ErrNotFound) {
		rem.absent = true
		return rem, nil
	}
	if err != nil {
		return rem, err
	}
	from, snapshot, unusable, err := firstNeeded(ctx, b, s.Name)
	if err != nil {
		return rem, err
	}
	rem.first = cmp.Or(from, state.First)
	rem.last = state.Last
	rem.snapshotAt = snapshot.At
	if !s.Rolling { // the stream's size limit may have been raised, and the rebuilt stream must hold all its messages
		rem.MaxBytes = max(rem.MaxBytes, int64(state.Bytes+state.Bytes/4))
	}
	rem.damaged, err = b.Readable(ctx, s.Name, from, func(m bus.Message) error {
		if m.Sequence <= rem.last {
			rem.readable++
		}
		keep(m)
		return nil
	})
	// The server forgets messages that it finds damaged at its start, so reading the stream reports no damage for them.
	// They show only as missing sequences.
	hasHoles := slices.Contains(events.CompactedStreams(), s.Name) && rem.missingCount() > 0
	rem.damaged = rem.damaged || unusable || hasHoles
	return rem, err
}

// readRemnant reads the readable messages of a stream.
func readRemnant(ctx context.Context, b *bus.Bus, s events.Stream) (remnant, error) {
	var messages []bus.Message
	rem, err := scan(ctx, b, s, func(m bus.Message) {
		m.Data = slices.Clone(m.Data)
		messages = append(messages, m)
	})
	rem.messages = messages
	if rem.damaged || rem.snapshotAt != 0 {
		rem.unpack()
	}
	if err != nil || !rem.damaged || !s.LastPerSubject {
		return rem, err
	}

	// The lost subjects are those that the server lists, and that no readable message has.
	subjects, err := b.Subjects(ctx, s.Name)
	if err != nil {
		return rem, err
	}
	for _, m := range rem.messages {
		if i, ok := slices.BinarySearch(subjects, m.Subject); ok {
			subjects = slices.Delete(subjects, i, i+1)
		}
	}
	rem.lost = subjects
	return rem, nil
}

// missingCount returns how many messages cannot be read.
func (rem remnant) missingCount() int {
	if rem.LastPerSubject {
		return len(rem.lost)
	}
	return int(rem.last+1-rem.first) - rem.readable
}

// rebuiltStream is the content of a stream after its repair.
type rebuiltStream struct {
	events.Stream
	first    uint64
	messages []bus.Message
}

// add appends facts to the stream.
func (r *rebuiltStream) add(facts []events.Fact) error {
	for _, f := range facts {
		m, err := message(f)
		if err != nil {
			return err
		}
		m.Sequence = r.first + uint64(len(r.messages))
		r.messages = append(r.messages, m)
	}
	return nil
}

// refill returns the repaired form of a damaged stream: its readable messages, followed by the given facts. A fact
// without effect takes the place of each unreadable message, so that all other messages keep their sequences. In a
// stream that keeps only the last message of each subject, sequences do not matter, so its messages are instead
// renumbered after its old end.
func (rem remnant) refill(facts ...events.Fact) (rebuiltStream, error) {
	if rem.compacted {
		return rem.refillCompacted(facts)
	}
	r := rebuiltStream{Stream: rem.Stream, first: max(rem.first, 1)}
	if rem.LastPerSubject {
		r.first = rem.last + 1
		r.messages = rem.messages
	} else if rem.last >= rem.first {
		next := rem.first
		end := bus.Message{Sequence: rem.last + 1} // a sentinel, so that a hole at the end is filled too
		for _, m := range append(slices.Clip(rem.messages), end) {
			for ; next < m.Sequence; next++ {
				filler, err := message(fillerFact(rem.Name))
				if err != nil {
					return r, err
				}
				r.messages = append(r.messages, filler)
			}
			if m.Sequence <= rem.last {
				r.messages = append(r.messages, m)
			}
			next = m.Sequence + 1
		}
	}
	err := r.add(facts)
	return r, err
}

func message(f events.Fact) (bus.Message, error) {
	data, err := events.Marshal(f)
	return bus.Message{Subject: f.Subject(), Data: data}, err
}

// placeholder is a name that no real object has.
const placeholder = "unreadable"

// fillerFact returns a fact that has no effect on the readers of a stream.
func fillerFact(stream string) events.Fact {
	switch stream {
	case events.StreamPools:
		return &events.MirrorDisabled{Pool: "/" + placeholder} // not a valid pool name
	case events.StreamDirectories:
		return &events.PromotionWithdrawn{Directory: placeholder, Pool: placeholder}
	case events.StreamInstances:
		return &events.InstanceRemoved{Node: placeholder, Service: placeholder, Incarnation: placeholder, Reason: "left"}
	case events.StreamNotifications:
		return &events.ReleaseAcknowledged{Operation: placeholder, Directory: placeholder, Node: placeholder}
	}
	return &events.LifecycleNoted{What: events.Unreadable, Detail: "what was noted here cannot be read any more"}
}

// facts calls f for each readable fact of the stream.
func (rem remnant) facts(f func(events.Fact)) {
	for _, m := range rem.messages {
		if fact, err := events.Unmarshal(m.Data); err == nil {
			f(fact)
		}
	}
}

// scansMax is how often to scan a stream in which a concurrent writer may have replaced or purged a message.
const scansMax = 3

// Damaged returns the streams of a site that have unreadable messages, or that have lost messages according to other
// streams or the copies in the data folder. A stream with concurrent writers may be reported falsely.
func Damaged(ctx context.Context, s *natsd.Server, data string, log *slog.Logger) ([]string, error) {
	b, err := connect(s, log)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	var damaged []string
	streams := map[string]remnant{}
	for _, stream := range events.SiteStreams() {
		rem, err := examine(ctx, b, stream)
		if err != nil {
			return nil, fmt.Errorf("look for damage: %w", err)
		}
		streams[stream.Name] = rem
		if rem.damaged {
			damaged = append(damaged, stream.Name)
		}
	}

	pools := streams[events.StreamPools]
	directories := streams[events.StreamDirectories]
	if err := s.ReadFailure(); err != nil {
		return nil, err
	}
	if !slices.Contains(damaged, events.StreamPools) && pools.lacksPool(directories.directories()) {
		damaged = append(damaged, events.StreamPools)
	}
	if !slices.Contains(damaged, events.StreamDirectories) {
		unknown, err := directories.lacksCopy(ctx, b, data)
		if err != nil {
			return nil, err
		}
		if unknown {
			damaged = append(damaged, events.StreamDirectories)
		}
	}
	return damaged, nil
}

// examine checks a control stream for damage while the stream may be written to. A concurrent write can look like
// damage, so such a finding is checked again, in up to scansMax scans. The result holds the messages only for POOLS and
// DIRECTORIES.
func examine(ctx context.Context, b *bus.Bus, s events.Stream) (rem remnant, err error) {
	for try := 1; ; try++ {
		if len(NeedOperator([]string{s.Name})) > 0 {
			rem, err = readRemnant(ctx, b, s)
		} else {
			rem, err = scan(ctx, b, s, func(bus.Message) {})
		}
		mayBeFalse := s.LastPerSubject || rem.snapshotAt != 0 // a writer may have replaced or purged a message meanwhile
		scanAgain := rem.damaged && mayBeFalse && try != scansMax
		if err != nil || !scanAgain {
			return rem, ignoreMissing(err)
		}
	}
}

// lacksPool reports whether one of the directories is in a pool whose creation is not in rem, the readable part of the
// stream POOLS. That shows that POOLS has lost messages.
func (rem remnant) lacksPool(directories map[events.DirectoryID]*directory) bool {
	created := map[string]bool{}
	rem.facts(func(fact events.Fact) {
		if f, ok := fact.(*events.PoolCreated); ok {
			created[f.Pool] = true
		}
	})
	return slices.ContainsFunc(existing(directories), func(d *directory) bool { return !created[d.name.Pool] })
}

// lacksCopy reports whether the data folder holds a copy of a directory that is not in rem, the readable part of the
// stream DIRECTORIES. A directory is recorded durably before it gets a copy, so such a copy shows that the stream has
// lost messages. The loss may not show otherwise: after a kill, the NATS server silently truncates a stream at a
// damaged message.
//
// A compaction also drops a directory's record, but only after the directory's removal, which deletes its journal. So
// for a compacted stream, a copy counts only if its journal still exists.
func (rem remnant) lacksCopy(ctx context.Context, b *bus.Bus, data string) (bool, error) {
	ids, err := site.CopiesIn(data)
	if err != nil {
		return false, err
	}
	known := rem.directories()
	for _, id := range slices.DeleteFunc(ids, func(id events.DirectoryID) bool { return known[id] != nil }) {
		identity, _, err := store.Peek(vfs.OS(), site.Node{Data: data}.ReplicaDir(id))
		if err != nil || identity.Directory != id { // it is a foreign folder
			continue
		}
		if !rem.compacted {
			return true, nil
		}
		if _, err := b.State(ctx, events.JournalStream(identity.Name, id)); !errors.Is(err, bus.ErrNotFound) {
			return err == nil, err
		}
	}
	return false, nil
}

// NeedOperator returns the subset of streams that is rebuilt only on an operator's request.
func NeedOperator(streams []string) []string {
	return slices.DeleteFunc(slices.Clone(streams), func(s string) bool {
		return s != events.StreamPools && s != events.StreamDirectories
	})
}

func joinNames(names []string) string { return strings.Join(names, ", ") }
