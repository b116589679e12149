package events

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"
)

// A journal message holds consecutive entries of one tag:
//
//	offset  bytes  field
//	     0      1  array of 11
//	     1      1  format version
//	     2      6  "batch"
//	     8      5  tag
//	    13      5  number of the first entry
//	    18      9  chain before the first entry
//	    27      9  safe position of the writer when it published
//	    36      9  time of publication, Unix nanoseconds
//	    45      9  entries in the whole history, these included
//	    54      9  bytes of entries in the whole history, these included
//	    63      5  array of entries: their count
//	    68      …  entries
//	   end-9    9  chain after the last entry
//
// The chain after is the xxHash64 of everything before it in the message; the chain
// before is inside, so it covers the whole history.
const (
	batchFields     = 11
	batchHeaderSize = 68
	chainSize       = 9
	batchKind       = "batch"
	tagKind         = "tag"
)

// Limits of a journal message.
const (
	// BatchBytesMax is the size at which a batch is closed. Measured on JetStream, larger messages cost more than they
	// save.
	BatchBytesMax = 512 << 10
	// MessageBytesMax is the largest message that the bus carries: a batch just below BatchBytesMax may still take one
	// entry of full size.
	MessageBytesMax = 1 << 20
	// PayloadMax is the most data that one Written carries; a longer write becomes
	// several entries.
	PayloadMax = 256 << 10
	// ComparedMax is the most data that one CompareWritten writes. The entry carries as much again for the comparison.
	ComparedMax = PayloadMax / 2
	// PartsMax is the largest number of entries in one change.
	PartsMax = 4096
	// ObjectsPerEntryMax limits the objects that one entry touches, and so the versions that it carries.
	ObjectsPerEntryMax = 4096
)

// Batch is one journal message: entries First, First+1, … of Tag. A decoded batch
// aliases the message that it was decoded from.
type Batch struct {
	Tag     Tag
	First   uint32
	Before  Chain    // chain of the history up to the entry before First
	Safe    Position // the writer's safe position when it published
	Entries []Entry
	End     Mark // the last entry, with the chain and totals after it
}

// Position returns the position of the i-th entry.
func (b *Batch) Position(i int) Position { return At(b.Tag, b.First+uint32(i)) }

// Open reports whether the batch ends in the middle of a run, a change that has several entries. The remaining parts of
// the run are in the next message, unless the run was cut off (see [Part]).
func (b *Batch) Open() bool { return !b.Entries[len(b.Entries)-1].Part.Last() }

// BatchBuilder encodes entries into a journal message.
type BatchBuilder struct {
	buf   []byte
	count uint32
	bytes uint64
}

// NewBatchBuilder starts an empty batch, and reserves space for the header that [BatchBuilder.Seal] fills in. It reuses
// the memory of buf, or allocates a buffer if buf is nil or too small for the header.
func NewBatchBuilder(buf []byte) *BatchBuilder {
	if cap(buf) < batchHeaderSize {
		buf = make([]byte, 0, 64<<10)
	}
	return &BatchBuilder{buf: buf[:batchHeaderSize]}
}

// Append copies an entry into the batch.
func (b *BatchBuilder) Append(e Entry) {
	before := len(b.buf)
	b.buf = AppendEntry(b.buf, e)
	b.count++
	b.bytes += uint64(len(b.buf) - before)
}

// Cap returns how large the message can become in its current buffer, in bytes.
func (b *BatchBuilder) Cap() int { return cap(b.buf) }

// Move copies the batch into buf's storage, continues it there, and returns the previous buffer.
func (b *BatchBuilder) Move(buf []byte) []byte {
	before := b.buf
	b.buf = append(buf[:0], before...)
	return before
}

// Count returns the number of entries.
func (b *BatchBuilder) Count() int { return int(b.count) }

// Size returns the message's size so far, in bytes.
func (b *BatchBuilder) Size() int { return len(b.buf) + chainSize }

// Seal completes the batch: it fills in the header, and appends the chain, which is also the message's checksum. It
// returns the message and the mark of the message's last entry. The builder must not be used again.
//
// previous is the mark of the entry before the batch. safe is the position up to which the writer's journal is durable,
// and now is the time of publication. The header stores both.
func (b *BatchBuilder) Seal(tag Tag, previous Mark, safe Position, now Instant) ([]byte, Mark) {
	first := uint32(1) // the number of the batch's first entry; in a new tag, entry 0 is the claim
	if previous.Position.Tag() == tag {
		first = previous.Position.Entry() + 1
	}
	end := Mark{
		Position: At(tag, first+b.count-1),
		Entries:  previous.Entries + uint64(b.count),
		Bytes:    previous.Bytes + b.bytes,
		Time:     now,
	}

	// Appending to the emptied buffer overwrites the space that was reserved for the header, in place.
	h := appendArray(b.buf[:0], batchFields)
	h = append(h, FormatVersion)
	h = appendString(h, batchKind)
	h = appendUint32(h, uint32(tag))
	h = appendUint32(h, first)
	h = appendUint64(h, uint64(previous.Chain))
	h = appendUint64(h, uint64(safe))
	h = appendUint64(h, uint64(now))
	h = appendUint64(h, end.Entries)
	h = appendUint64(h, end.Bytes)
	h = append(h, mpArray32)
	binary.BigEndian.AppendUint32(h, b.count)

	end.Chain = Chain(xxhash.Sum64(b.buf))
	b.buf = appendUint64(b.buf, uint64(end.Chain))
	return b.buf, end
}

// DecodeBatch decodes a journal message of entries. The result aliases msg. It returns [ErrCorrupt] for a malformed
// message or a wrong checksum, and [ErrFormat] for a newer format.
func DecodeBatch(msg []byte) (*Batch, error) {
	r, chain, err := openJournalMessage(msg, batchKind, batchFields)
	if err != nil {
		return nil, err
	}
	return r.batch(chain)
}

// DecodeSealed is [DecodeBatch] without the verification of the checksum. It is for a message that this process has
// just sealed and that has not left its memory.
func DecodeSealed(msg []byte) (*Batch, error) {
	r, chain, err := parseJournalMessage(msg, batchKind, batchFields)
	if err != nil {
		return nil, err
	}
	return r.batch(chain)
}

// batch decodes the rest of a journal message of entries, after the caller has read the message's version and kind.
// chain is the chain after the last entry, which the caller has taken from the end of the message.
func (r *reader) batch(chain Chain) (*Batch, error) {
	b := &Batch{
		Tag:    Tag(r.limited(1<<32-1, "the tag")),
		First:  uint32(r.limited(MaxEntry, "the entry number")),
		Before: Chain(r.uint()),
		Safe:   Position(r.uint()),
	}
	b.End = Mark{Chain: chain, Time: Instant(r.uint()), Entries: r.uint(), Bytes: r.uint()}
	n := r.array()
	last := uint64(b.First) + uint64(n) - 1
	if r.err == nil && (n == 0 || b.First == 0 || last > MaxEntry) {
		r.fail("its entries are numbered wrongly")
	}
	if r.err == nil {
		b.End.Position = At(b.Tag, b.First+uint32(n)-1)
		capacity := min(n, len(r.b)/entryBytesMin) // the remaining bytes cannot hold more
		b.Entries = make([]Entry, 0, capacity)
		arena := make([]Position, 0, capacity) // one allocation for the versions that all entries expect
		for range n {
			b.Entries = append(b.Entries, r.entry(&arena))
			if r.err != nil {
				break
			}
		}
	}
	if err := r.finish(); err != nil {
		return nil, err
	}
	return b, nil
}

// finish ends the decoding of a message. It returns the first error of the reader, or an error if bytes remain after
// the last field. The chain at the end of a journal message does not count, because it was cut off before the reader
// was made.
func (r *reader) finish() error {
	if r.err == nil && len(r.b) != 0 {
		r.fail("bytes follow the last field")
	}
	return r.err
}

// openJournalMessage checks that a journal message has the supported format version, the expected kind and number of
// fields, and a correct checksum. The checksum is the chain, which is the message's last field. openJournalMessage
// returns that chain, and a reader of the fields between the kind and the chain.
func openJournalMessage(msg []byte, kind string, fields int) (*reader, Chain, error) {
	r, chain, err := parseJournalMessage(msg, kind, fields)
	if err == nil && Chain(xxhash.Sum64(msg[:len(msg)-chainSize])) != chain {
		return nil, 0, corrupt("its checksum is wrong")
	}
	return r, chain, err
}

// parseJournalMessage checks that a journal message has the supported format version, and the expected kind and number
// of fields. It returns a reader of the fields between the kind and the last field, and the value of that last field,
// the chain. It does not verify the chain against the content.
func parseJournalMessage(msg []byte, kind string, fields int) (*reader, Chain, error) {
	if len(msg) < chainSize {
		return nil, 0, corrupt("it is too short")
	}
	body := msg[:len(msg)-chainSize]
	tail := &reader{b: msg[len(msg)-chainSize:]}
	chain := Chain(tail.uint())
	r := &reader{b: body}
	n := r.array()
	version := r.uint()
	found := r.string()
	switch {
	case r.err != nil || tail.err != nil:
		return nil, 0, corrupt("it is not a journal message")
	case found != kind:
		return nil, 0, corrupt(fmt.Sprintf("it is a %.20q where a %q was expected", found, kind))
	case version != FormatVersion:
		return nil, 0, fmt.Errorf("format %d: %w", version, ErrFormat)
	case n != fields:
		return nil, 0, corrupt("it has the wrong number of fields")
	}
	return r, chain, nil
}
