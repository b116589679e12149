package events

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"strings"
)

// A snapshot of a control stream replaces the stream's earlier messages. It is a list of facts whose fold is the state
// of every reader: the original messages that still matter, in their order, and then the records of restated.go.
//
//	… facts │ begun │ part │ fact │ part │ fact │ ended │ facts …
//	────────┘
//	covered
//
// Ordinary facts may lie between its messages. A snapshot without its last message is ignored.

// CompactedStreams returns the streams that get snapshots. Their readers start at the newest one. POOLS is compacted
// first; see [SiteNumbered].Compacted.
func CompactedStreams() []string {
	return []string{StreamPools, StreamDirectories, StreamInstances, StreamNotifications}
}

// StreamSnapshotBegun begins a snapshot of all earlier messages of its stream. It abandons any snapshot that has not
// ended: parts and ends are published on condition that theirs is the newest beginning.
type StreamSnapshotBegun struct {
	Stream string  `json:"stream"`
	Node   string  `json:"node"` // of the policy service that writes it
	At     Instant `json:"at"`
}

// StreamSnapshotPart holds some of the facts of a snapshot.
type StreamSnapshotPart struct {
	Stream string     `json:"stream"`
	Begun  uint64     `json:"begun"`  // the sequence of the snapshot's beginning
	Number int        `json:"number"` // from 0
	Facts  []KeptFact `json:"facts"`
}

// KeptFact is an encoded fact in a snapshot. It stays as it was published, with any fields of a later release.
type KeptFact struct {
	Sequence uint64 `json:"sequence"` // of the original message; zero if the fact was made for the snapshot
	Data     []byte `json:"data"`
}

// StreamSnapshotEnded completes a snapshot.
type StreamSnapshotEnded struct {
	Stream string `json:"stream"`
	Begun  uint64 `json:"begun"`
	Parts  int    `json:"parts"`
	Facts  uint64 `json:"facts"` // in all parts
	Bytes  uint64 `json:"bytes"` // of those facts
	// Barrier is, in POOLS, the sequence at which the site's identity was repeated, shortly before Begun. No purge passes
	// it. In other streams it has no meaning.
	Barrier uint64 `json:"barrier"`
	// PurgeBelow is the sequence of the oldest message that the stream is to keep.
	PurgeBelow uint64 `json:"purge_below"`
	// Chain is the [MessageChain] of all messages before Begun. Only POOLS has one.
	Chain []byte  `json:"chain,omitempty"`
	At    Instant `json:"at"`
}

// CompactionBegan is the lifecycle event that the notifier derives from [StreamSnapshotBegun]. With is the stream. It
// proves to policy that the events of all earlier facts are published, so that those facts may go.
const CompactionBegan Lifecycle = "compaction_began"

// StreamSnapshot is how the reader of a stream receives a snapshot; it is never published. The reader replaces all that
// it has folded from Stream by the fold of Facts, in one step.
type StreamSnapshot struct {
	Stream string
	// Begun divides Facts: those with this sequence or a higher one were published while the snapshot was written.
	Begun uint64
	Facts []SequencedFact
}

// SequencedFact is a fact with its sequence; see [KeptFact].
type SequencedFact struct {
	Sequence uint64
	Fact     Fact
}

// Expand yields each fact inside a [StreamSnapshot] with its sequence number. For any other fact, it yields only seq
// and that fact.
//
// A reader of a control stream normally has to discard its state at a snapshot. It may instead apply the expanded facts
// on top of its state, provided that snapshots omit a fact that matters to this reader only where a newer fact
// overwrites it.
func Expand(seq uint64, fact Fact) iter.Seq2[uint64, Fact] {
	return func(yield func(uint64, Fact) bool) {
		snapshot, ok := fact.(*StreamSnapshot)
		if !ok {
			yield(seq, fact)
			return
		}
		for _, f := range snapshot.Facts {
			if !yield(f.Sequence, f.Fact) {
				return
			}
		}
	}
}

// MessageChain is a running hash of a stream's messages. The zero value is that of an empty stream.
type MessageChain [sha256.Size]byte

// Extend returns the chain after one more message.
func (c MessageChain) Extend(data []byte) MessageChain { return sha256.Sum256(append(c[:], data...)) }

// partBytes is the size at which a part is closed: a quarter of what a NATS server accepts by default.
const partBytes = 256 << 10

// SplitSnapshot divides the facts of a control stream's snapshot into parts that each fit into a message. It returns
// the parts, and the message that ends the snapshot, which counts the parts and the facts. begun is the sequence number
// of the message that began the snapshot.
func SplitSnapshot(stream string, begun uint64, facts []KeptFact) ([]*StreamSnapshotPart, *StreamSnapshotEnded) {
	var parts []*StreamSnapshotPart
	end := &StreamSnapshotEnded{Stream: stream, Begun: begun, Facts: uint64(len(facts))}
	room := 0 // bytes left in the last part
	for _, fact := range facts {
		size := len(fact.Data)
		if len(parts) == 0 || size > room {
			parts = append(parts, &StreamSnapshotPart{Stream: stream, Begun: begun, Number: len(parts)})
			room = partBytes
		}
		part := parts[len(parts)-1]
		part.Facts = append(part.Facts, fact)
		room -= size
		end.Bytes += uint64(size)
	}
	end.Parts = len(parts)
	return parts, end
}

// JoinSnapshot collects the facts of a control stream's snapshot from the messages that hold its parts. end is the last
// message of that snapshot. parts must be in the order of the stream. Parts of other snapshots are ignored: they differ
// in Begun, the sequence number of a snapshot's first message. JoinSnapshot returns [ErrCorrupt] if a part or a fact is
// missing.
func JoinSnapshot(end *StreamSnapshotEnded, parts []*StreamSnapshotPart) ([]KeptFact, error) {
	var facts []KeptFact
	found := 0
	for _, part := range parts {
		if part.Begun == end.Begun && part.Number == found {
			facts = append(facts, part.Facts...)
			found++
		}
	}
	if found != end.Parts || uint64(len(facts)) != end.Facts {
		return nil, corrupt(fmt.Sprintf("the snapshot at message %d has %d of its %d parts", end.Begun, found, end.Parts))
	}
	return facts, nil
}

// SnapshotSubject returns the subject on which a message of a control stream's snapshot is published. what is the
// subject's last token, such as "begun" or "part". The subject cannot clash with that of an ordinary fact, because
// [Token] never turns a name into "=snapshot".
func SnapshotSubject(stream, what string) string {
	var subjects string
	switch stream {
	case StreamPools:
		subjects = PoolsSubject
	case StreamDirectories:
		subjects = DirectoriesSubject
	case StreamInstances:
		subjects = InstancesSubject
	default:
		subjects = NotifySubject
	}
	return strings.TrimSuffix(subjects, ">") + "=snapshot." + what
}

// Kind and Subject implement [Fact].

func (*StreamSnapshotBegun) Kind() string { return "stream_snapshot_begun" }
func (*StreamSnapshotPart) Kind() string  { return "stream_snapshot_part" }
func (*StreamSnapshotEnded) Kind() string { return "stream_snapshot_ended" }
func (*StreamSnapshot) Kind() string      { return "stream_snapshot" }

func (f *StreamSnapshotBegun) Subject() string { return SnapshotSubject(f.Stream, "begun") }
func (f *StreamSnapshotPart) Subject() string  { return SnapshotSubject(f.Stream, "part") }
func (f *StreamSnapshotEnded) Subject() string { return SnapshotSubject(f.Stream, "ended") }
func (*StreamSnapshot) Subject() string        { return "" }
