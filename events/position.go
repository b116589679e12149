package events

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Position is the place of an entry in a directory's history. The high 32 bits are the tag (one period of one writer's
// ownership), and the low 32 bits number the entries within the tag, from 1. A position is also the version of every
// object that the entry changed. Zero means that nothing was ever written.
//
// Within one history a greater position is later. Positions of diverged histories can only be compared for equality,
// and only together with their chains.
//
// The layout is that of Lustre's version {epoch, transno}.
type Position uint64

// MaxEntry is the highest entry number in a tag. An owner that reaches it claims a new tag.
const MaxEntry = 1<<32 - 1

// At returns the position of an entry in a tag.
func At(tag Tag, entry uint32) Position { return Position(uint64(tag)<<32 | uint64(entry)) }

// ParsePosition reads TAG.ENTRY.
func ParsePosition(text string) (Position, error) {
	tag, entry, _ := strings.Cut(text, ".")
	t, tagErr := strconv.ParseUint(tag, 10, 32)
	e, entryErr := strconv.ParseUint(entry, 10, 32)
	return At(Tag(t), uint32(e)), cmp.Or(tagErr, entryErr)
}

// Tag returns the tag of the position.
func (p Position) Tag() Tag { return Tag(p >> 32) }

// Entry returns the entry's number within its tag; 0 is the tag's claim itself.
func (p Position) Entry() uint32 { return uint32(p) }

// String returns TAG.ENTRY.
func (p Position) String() string {
	return strconv.FormatUint(uint64(p.Tag()), 10) + "." + strconv.FormatUint(uint64(p.Entry()), 10)
}

type jsonPosition struct {
	Tag   Tag    `json:"tag"`
	Entry uint32 `json:"entry"`
}

// MarshalJSON writes {"tag": T, "entry": E}.
func (p Position) MarshalJSON() ([]byte, error) {
	return json.Marshal(jsonPosition{p.Tag(), p.Entry()})
}

// UnmarshalJSON reads what MarshalJSON writes.
func (p *Position) UnmarshalJSON(b []byte) error {
	var j jsonPosition
	if err := json.Unmarshal(b, &j); err != nil {
		return err
	}
	*p = At(j.Tag, j.Entry)
	return nil
}

// Tag numbers one period of one writer's ownership of a directory. The low 12 bits are the number of the site that
// claimed the tag, and the others count generations. So even if two sites both claim the next generation (a split
// brain), they claim different tags.
type Tag uint32

const (
	siteBits = 12
	// MaxSiteNumber is the largest number that a site can have. Sites that share a pool have different numbers, which they
	// agree on when a token is imported.
	MaxSiteNumber = 1<<siteBits - 1
	maxGeneration = 1<<(32-siteBits) - 1
)

// ErrTagsExhausted is returned when a directory has used up all generations of tags
// (1,048,575 openings).
var ErrTagsExhausted = errors.New("the directory has no tags left")

// Next returns the tag that a site claims after t. A tag's high bits count generations, and its low bits hold the
// number of the site that claimed it. So the result has the next generation and the number site, which must be at most
// [MaxSiteNumber]. After the last generation, Next returns [ErrTagsExhausted].
func (t Tag) Next(site uint16) (Tag, error) {
	generation := uint32(t)>>siteBits + 1
	if generation > maxGeneration {
		return 0, ErrTagsExhausted
	}
	return Tag(generation<<siteBits | uint32(site)&MaxSiteNumber), nil
}

// Site returns the number of the site that claimed the tag.
func (t Tag) Site() uint16 { return uint16(t & MaxSiteNumber) }

// Mark is a position together with the hash and the size of the history up to it.
type Mark struct {
	Position Position `json:"position"`
	// Chain is the running hash of the history up to and including Position.
	Chain Chain `json:"chain"`
	// Entries and Bytes count all entries, and their encoded size, since the history
	// began: the difference of two marks of one history is the lag between them.
	Entries uint64 `json:"entries"`
	Bytes   uint64 `json:"bytes"`
	// Time is when the entry's writer published it.
	Time Instant `json:"time"`
}

// Same reports whether two marks name the same point of the same history.
func (m Mark) Same(o Mark) bool { return m.Position == o.Position && m.Chain == o.Chain }

// Chain is a running hash over a directory's whole history.
type Chain uint64

// MarshalJSON writes the chain as 16 hexadecimal digits: a JSON number could not
// hold it exactly.
func (c Chain) MarshalJSON() ([]byte, error) { return json.Marshal(c.String()) }

// UnmarshalJSON reads what MarshalJSON writes.
func (c *Chain) UnmarshalJSON(b []byte) error {
	var s string
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	v, err := strconv.ParseUint(s, 16, 64)
	if err != nil {
		return fmt.Errorf("chain %q is not hexadecimal", s)
	}
	*c = Chain(v)
	return nil
}

// String returns 16 hexadecimal digits.
func (c Chain) String() string { return fmt.Sprintf("%016x", uint64(c)) }

// Instant is a point in time, in Unix nanoseconds. JSON shows it in RFC 3339. Zero means no time.
type Instant int64

// InstantOf converts a time to an Instant. The zero time becomes zero.
func InstantOf(t time.Time) Instant {
	if t.IsZero() {
		return 0
	}
	return Instant(t.UnixNano())
}

// Time returns the instant as a time in UTC. Zero becomes the zero time.
func (i Instant) Time() time.Time {
	if i == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(i)).UTC()
}

// MarshalJSON writes RFC 3339 with nanoseconds, and null for no time.
func (i Instant) MarshalJSON() ([]byte, error) {
	if i == 0 {
		return []byte("null"), nil
	}
	return json.Marshal(i.Time().Format(time.RFC3339Nano))
}

// UnmarshalJSON reads what MarshalJSON writes.
func (i *Instant) UnmarshalJSON(b []byte) error {
	var t *time.Time
	if err := json.Unmarshal(b, &t); err != nil {
		return err
	}
	*i = 0
	if t == nil {
		return nil
	}
	*i = InstantOf(*t)
	if !i.Time().Equal(*t) {
		return fmt.Errorf("time %v is out of range", *t)
	}
	return nil
}

// Sub returns the time from o to i.
func (i Instant) Sub(o Instant) time.Duration { return time.Duration(i - o) }
