package events

import "fmt"

// ImageID numbers an image within its directory, from 1. IDs are never reused.
type ImageID uint32

// Entry is one change of a directory, as stored in its journal: an event, and the previous version of every object that
// the event touches.
type Entry struct {
	// Version is the new version of the touched objects. Normally it is zero, which means the entry's own position. An
	// entry that a client replays during recovery has the position of its first execution here.
	Version Position
	// Before holds the version that each touched object had before the event, in the order that [Event] documents. An
	// entry applies only if all of them match (version-based recovery).
	Before []Position
	// Part is set if the entry is one of several that make one change.
	Part  Part
	Event Event
	// Request and Notice carry information about clients; see client.go.
	Request Request
	Notice  *Notice
}

// Part is an entry's place in a run, or multi-part change: consecutive entries of one tag that carry a write or a
// discard too large for one entry. Either all parts are applied or none. If anything but the next part follows (because
// the writer died, or the journal was full), the change is cut off and has no effect.
type Part struct {
	Index uint32 // from 0
	Count uint32 // 2 to [PartsMax]; 0: the entry is a whole change
}

// Last reports whether the entry completes its change. It is true for the zero Part.
func (p Part) Last() bool { return p.Index+1 >= p.Count }

// Continues reports whether p is the next part of the run after the part before. It is false for an entry that belongs
// to no run.
func (p Part) Continues(before Part) bool {
	return p.Count != 0 && p.Count == before.Count && p.Index == before.Index+1
}

// Event is the payload of an entry. The set of events is closed. io.go has the events that change data, and
// operation.go those about images and snapshots; both files describe the versions that their entries carry. job.go,
// history.go and schedule.go have the events about jobs, restore points and schedules.
type Event interface {
	kind() eventKind
	append(b []byte) []byte
}

// eventKind is the event's number on the wire. Numbers are only ever added.
type eventKind uint8

const (
	kindWritten              eventKind = 1
	kindDiscarded            eventKind = 2
	kindZeroed               eventKind = 3
	kindPatternWritten       eventKind = 4
	kindCompareWritten       eventKind = 5
	kindFlushed              eventKind = 6
	kindImageCreated         eventKind = 16
	kindImageResized         eventKind = 17
	kindImageRemoved         eventKind = 18
	kindImageCloned          eventKind = 19
	kindImageRenamed         eventKind = 20
	kindImageLinked          eventKind = 21
	kindImageUnlinked        eventKind = 22
	kindImageFlattened       eventKind = 23
	kindFeatureChanged       eventKind = 24
	kindMetadataSet          eventKind = 25
	kindMetadataRemoved      eventKind = 26
	kindImageFilled          eventKind = 27
	kindSnapshotsCreated     eventKind = 32
	kindSnapshotRemoved      eventKind = 33
	kindSnapshotRenamed      eventKind = 34
	kindSnapshotProtected    eventKind = 35
	kindSnapshotUnprotected  eventKind = 36
	kindSnapshotRolledBack   eventKind = 37
	kindSnapshotLimitChanged eventKind = 38
	kindOperationStarted     eventKind = 48
	kindOperationFinished    eventKind = 49

	kindJobCreated           eventKind = 64
	kindJobChanged           eventKind = 65
	kindJobBecameReady       eventKind = 66
	kindJobDecided           eventKind = 67
	kindJobConcluded         eventKind = 68
	kindHistoryConfigured    eventKind = 80
	kindRestorePointSet      eventKind = 81
	kindRestorePointsDropped eventKind = 82
	kindImageRestored        eventKind = 83

	kindScheduleSet     eventKind = 96
	kindScheduleRemoved eventKind = 97
	kindScheduleRan     eventKind = 98
	kindSnapshotsFrozen eventKind = 99
)

// An entry is encoded as [kind, version, [before…], fields…]. The part's index and count follow the fields of the kind.
// They are omitted if they are zero and nothing follows them (client.go).
const (
	entryFixedFields = 3
	partFields       = 2
)

// entryBytesMin is the size of the shortest entry: the array's header and three fields
// of one byte.
const entryBytesMin = 4

// fieldCount returns how many fields an event of the kind k has on the wire, and whether this release knows the kind. A
// later release may append further fields, which the decoder skips.
func fieldCount(k eventKind) (fields int, known bool) {
	switch k {
	case kindFlushed:
		return 0, true
	case kindImageRemoved, kindImageFlattened, kindOperationStarted, kindRestorePointsDropped, kindRestorePointSet,
		kindScheduleRemoved, kindSnapshotsFrozen:
		return 1, true
	case kindImageResized, kindImageLinked, kindImageUnlinked, kindMetadataRemoved, kindSnapshotRemoved,
		kindSnapshotProtected, kindSnapshotUnprotected, kindSnapshotRolledBack, kindSnapshotLimitChanged,
		kindOperationFinished, kindJobConcluded, kindHistoryConfigured:
		return 2, true
	case kindWritten, kindDiscarded, kindZeroed, kindImageRenamed, kindFeatureChanged, kindMetadataSet,
		kindSnapshotRenamed, kindJobBecameReady, kindImageFilled:
		return 3, true
	case kindPatternWritten, kindCompareWritten, kindImageCreated, kindImageCloned, kindSnapshotsCreated:
		return 4, true
	case kindJobChanged, kindJobDecided, kindScheduleSet:
		return 5, true
	case kindScheduleRan:
		return 6, true
	case kindImageRestored:
		return 8, true
	case kindJobCreated:
		return 9, true
	}
	return 0, false
}

// AppendEntry encodes an entry, and appends it to b. The entry becomes one msgpack array: the event's kind, the entry's
// version, the list of the versions that it expects, the event's fields, and then any optional fields.
func AppendEntry(b []byte, e Entry) []byte {
	k := e.Event.kind()
	fields, _ := fieldCount(k)
	trailing := e.trailingFields()
	b = appendArray(b, entryFixedFields+fields+trailing)
	b = appendUint(b, uint64(k))
	b = appendUint(b, uint64(e.Version))
	b = appendArray(b, len(e.Before))
	for _, v := range e.Before {
		b = appendUint(b, uint64(v))
	}
	b = e.Event.append(b)
	// The optional fields are the entry's place in a run, the client's request, and a notice, in that order.
	if trailing > 0 {
		b = appendUints(b, uint64(e.Part.Index), uint64(e.Part.Count))
	}
	if trailing > partFields {
		b = e.Request.append(b)
	}
	if e.Notice != nil {
		b = e.Notice.append(b)
	}
	return b
}

// entry reads one journal entry. After a failure, r.err is set and the result is incomplete. The versions that the
// entry expects (Before) are appended to arena and refer to it, so that all entries of a batch can share one
// allocation.
func (r *reader) entry(arena *[]Position) Entry {
	fields := r.array()
	k := eventKind(r.limited(255, "an entry's kind"))
	var e Entry
	e.Version = Position(r.uint())
	n := r.array()
	start := len(*arena)
	for range n {
		*arena = append(*arena, Position(r.uint()))
	}
	e.Before = (*arena)[start:len(*arena):len(*arena)]

	wanted, known := fieldCount(k)
	if r.err != nil {
		return e
	}
	if !known {
		// A newer release wrote this kind. Skipping it and applying the rest would make this copy differ from the others
		// permanently.
		r.err = fmt.Errorf("entry kind %d: %w", k, ErrFormat)
		return e
	}
	rest := fields - entryFixedFields - wanted // the fields that follow those of the kind
	if rest < 0 {
		r.fail("an entry has too few fields")
		return e
	}

	e.Event = r.event(k)
	// The optional fields are the entry's place in a run, the client's request, and a notice, in that order.
	if rest >= partFields {
		e.Part = r.part()
		rest -= partFields
	}
	if rest >= requestFields {
		e.Request = r.request()
		rest -= requestFields
		if rest > 0 {
			e.Notice = r.notice()
			rest--
		}
	}
	for range rest { // those of a later release
		r.skip()
	}
	return e
}

// part reads an entry's place in its run. It is zero for an entry that is a whole change.
func (r *reader) part() Part {
	p := Part{
		Index: uint32(r.limited(PartsMax-1, "a part's index")),
		Count: uint32(r.limited(PartsMax, "a part's count")),
	}
	valid := p == (Part{}) || (p.Count >= 2 && p.Index < p.Count)
	if r.err == nil && !valid {
		r.fail("a part contradicts itself")
	}
	return p
}

// event reads the fields of an event of a known kind.
func (r *reader) event(k eventKind) Event {
	if e := r.ioEvent(k); e != nil {
		return e
	}
	return r.operationEvent(k)
}

// EncodeEntry encodes a single entry outside a batch, as in an exported journal.
func EncodeEntry(e Entry) []byte { return AppendEntry(nil, e) }

// DecodeEntry decodes the result of [EncodeEntry]. The entry aliases b. It returns [ErrCorrupt] for malformed input,
// and [ErrFormat] for an unknown kind.
func DecodeEntry(b []byte) (Entry, error) {
	r := &reader{b: b}
	var arena []Position
	e := r.entry(&arena)
	return e, r.finish()
}

// Revision numbers the additions that releases up to 0.6.0 have made to the journal's format. Further ones wait for a [Level].
type Revision uint16

// RevisionNewest is sent and stored as a constant, because release 0.6.0 withholds features from a copy that states less.
const RevisionNewest Revision = 6
