package events

import (
	"fmt"

	"github.com/cespare/xxhash/v2"
)

// TagReason is the reason why a tag was claimed.
type TagReason string

// The reasons for a tag.
const (
	TagOpened   TagReason = "opened"   // the owner opened the directory
	TagPromoted TagReason = "promoted" // an orderly promotion
	TagForced   TagReason = "forced"   // a promotion without the former owner's consent
	TagDemoted  TagReason = "demoted"  // the directory has no owner from here on
	TagFull     TagReason = "full"     // the previous tag ran out of entry numbers
	TagReset    TagReason = "reset"    // the earlier entries were dropped from the journal
	// TagLost means that the journal had lost its last entries, and that the owner continued without them. The images may
	// contain some of those writes, under versions that other copies have too. So no other copy's history continues this
	// one.
	TagLost TagReason = "lost"
)

const tagFields = 14

// TagClaimed is a claim: it records that a writer took a directory over, and is entry 0 of its tag. It names its
// predecessor exactly, so the tags form a sequence that two sites can compare.
type TagClaimed struct {
	Tag         Tag
	Reason      TagReason
	Site        string // site UUID of the owner
	Node        string
	Incarnation string // of the process, perhaps followed by a [ClaimNote]
	// Predecessor is the last entry of the history that the tag continues, with the
	// chain up to it. A history's first tag has a zero predecessor.
	Predecessor Mark
	// PredecessorSite is the site UUID of the tag before, empty for the first.
	PredecessorSite string
	Mark            Mark // of the claim itself: position Tag.0, and the chain including the claim
}

// Encode returns the claim as a journal message that is published at the time now, and the mark of the history after
// the claim. That mark has the predecessor's counts of entries and bytes, because a claim adds to neither count.
func (t TagClaimed) Encode(now Instant) ([]byte, Mark) {
	mark := t.Predecessor
	mark.Position = At(t.Tag, 0)
	mark.Time = now
	b := appendArray(nil, tagFields)
	b = append(b, FormatVersion)
	b = appendString(b, tagKind)
	b = appendUint32(b, uint32(t.Tag))
	b = appendString(b, string(t.Reason))
	b = appendString(b, t.Site)
	b = appendString(b, t.Node)
	b = appendString(b, t.Incarnation)
	b = appendUint64(b, uint64(t.Predecessor.Position))
	b = appendUint64(b, uint64(t.Predecessor.Chain))
	b = appendUint64(b, t.Predecessor.Entries)
	b = appendUint64(b, t.Predecessor.Bytes)
	b = appendString(b, t.PredecessorSite)
	b = appendUint64(b, uint64(now))
	mark.Chain = Chain(xxhash.Sum64(b))
	return appendUint64(b, uint64(mark.Chain)), mark
}

// DecodeTagClaimed decodes a journal message that holds a claim. It returns [ErrCorrupt] for a malformed message or a
// wrong checksum, and [ErrFormat] for a newer format.
func DecodeTagClaimed(msg []byte) (*TagClaimed, error) {
	r, chain, err := openJournalMessage(msg, tagKind, tagFields)
	if err != nil {
		return nil, err
	}
	t := &TagClaimed{
		Tag:         Tag(r.limited(1<<32-1, "the tag")),
		Reason:      TagReason(r.string()),
		Site:        r.string(),
		Node:        r.string(),
		Incarnation: r.string(),
		Predecessor: Mark{
			Position: Position(r.uint()),
			Chain:    Chain(r.uint()),
			Entries:  r.uint(),
			Bytes:    r.uint(),
		},
		PredecessorSite: r.string(),
	}
	t.Mark = t.Predecessor
	t.Mark.Position = At(t.Tag, 0)
	t.Mark.Time = Instant(r.uint())
	t.Mark.Chain = chain
	if err := r.finish(); err != nil {
		return nil, err
	}
	return t, nil
}

// JournalMessage is a message of a journal stream: a [*Batch] or a [*TagClaimed].
type JournalMessage interface {
	// Follows reports whether the message continues a history that ends at m: the next
	// entry of the same tag, or a later tag that names m as its predecessor, under the
	// same chain.
	Follows(m Mark) bool
	// Continues returns the position and chain of the history that the message follows. They are zero for the first claim
	// of a history.
	Continues() (Position, Chain)
	// Ends returns the mark of the history after the message.
	Ends() Mark
}

// Continues implements [JournalMessage].
func (b *Batch) Continues() (Position, Chain) { return At(b.Tag, b.First-1), b.Before }

// Continues implements [JournalMessage].
func (t *TagClaimed) Continues() (Position, Chain) {
	return t.Predecessor.Position, t.Predecessor.Chain
}

// Ends returns the mark of the last entry.
func (b *Batch) Ends() Mark { return b.End }

// Ends returns the mark of the claim.
func (t *TagClaimed) Ends() Mark { return t.Mark }

// Follows reports whether the batch directly continues a history that ends at m. The batch must begin with the next
// entry of the same tag, and must agree with m on the chain and on the count of entries.
func (b *Batch) Follows(m Mark) bool {
	isNext := b.Tag == m.Position.Tag() && b.First == m.Position.Entry()+1
	countsAgree := b.End.Entries == m.Entries+uint64(len(b.Entries))
	return isNext && b.Before == m.Chain && countsAgree
}

// Follows reports whether the claim directly continues a history that ends at m. The claim must name m as its
// predecessor, with the same counts of entries and bytes, and must claim a higher tag.
func (t *TagClaimed) Follows(m Mark) bool {
	countsAgree := t.Predecessor.Entries == m.Entries && t.Predecessor.Bytes == m.Bytes
	return t.Predecessor.Same(m) && countsAgree && t.Tag > m.Position.Tag()
}

// DecodeJournal decodes any journal message, which is a batch or a claim. It returns [ErrCorrupt] for a malformed
// message or a wrong checksum. It returns [ErrFormat] for a newer format, and for an intact message of an unknown kind.
func DecodeJournal(msg []byte) (JournalMessage, error) {
	r := &reader{b: msg}
	fields := r.array()
	r.uint() // the format version, which the decoder of the kind checks
	kind := r.string()
	switch {
	case r.err != nil:
		return nil, corrupt("it is not a journal message")
	case kind == tagKind:
		return journalMessage(DecodeTagClaimed(msg))
	case kind == batchKind:
		return journalMessage(DecodeBatch(msg))
	default:
		if _, _, err := openJournalMessage(msg, kind, fields); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("journal message of kind %.40q: %w", kind, ErrFormat)
	}
}

// journalMessage converts a decoder's result, so that a nil pointer does not become a non-nil interface.
func journalMessage[M JournalMessage](m M, err error) (JournalMessage, error) {
	if err != nil {
		return nil, err
	}
	return m, nil
}
