package events

import (
	"net/url"
	"strconv"
	"strings"
)

// ClaimNote is what a claim records about the replacement of a primary. The note is stored as a suffix of
// [TagClaimed.Incarnation].
type ClaimNote struct {
	// Replaces is set on a forced promotion that replaces the primary of the predecessor's tag.
	Replaces bool
	// Started is set on a mirrored primary's first claim after the start of its site.
	Started bool

	// ReplacedBy is set on each claim of a replaced primary, up to its demotion: the name of the site that was promoted.
	ReplacedBy string
	// OutdatedBy is set in its place while guests keep the primary from giving way.
	OutdatedBy string
	// Promotion is the tag of that promotion, and PromotedAt its time by that site's clock.
	Promotion  Tag
	PromotedAt Instant
	// LastWrite is when the replaced primary last changed an image, by its own clock; zero if that is not known.
	LastWrite Instant
}

// Note returns what the claim records about the replacement of a primary by a forced promotion. The note is stored as a
// URL query at the end of t.Incarnation. Most claims have no note, and the result is then zero. A value that cannot be
// parsed is skipped.
func (t *TagClaimed) Note() ClaimNote {
	_, query, found := strings.Cut(t.Incarnation, "?")
	if !found {
		return ClaimNote{}
	}
	v, _ := url.ParseQuery(query)
	number := func(key string) int64 {
		n, _ := strconv.ParseInt(v.Get(key), 10, 64)
		return n
	}
	return ClaimNote{
		Replaces:   v.Has("replaces"),
		Started:    v.Has("started"),
		ReplacedBy: v.Get("replaced_by"),
		OutdatedBy: v.Get("outdated_by"),
		Promotion:  Tag(number("promotion")),
		PromotedAt: Instant(number("promoted_at")),
		LastWrite:  Instant(number("last_write")),
	}
}

// Process returns the incarnation of the process that made the claim, without the note.
func (t *TagClaimed) Process() string {
	incarnation, _, _ := strings.Cut(t.Incarnation, "?")
	return incarnation
}

// SetNote replaces the claim's note, which records the replacement of a primary by a forced promotion. It stores the
// fields of n that are not zero as a URL query at the end of t.Incarnation. Call it before [TagClaimed.Encode], because
// the note is part of the message from which the chain is computed.
func (t *TagClaimed) SetNote(n ClaimNote) {
	v := url.Values{}
	numbers := map[string]int64{
		"promotion": int64(n.Promotion), "promoted_at": int64(n.PromotedAt), "last_write": int64(n.LastWrite),
	}
	for key, number := range numbers {
		if number != 0 {
			v.Set(key, strconv.FormatInt(number, 10))
		}
	}
	if n.Replaces {
		v.Set("replaces", "1")
	}
	if n.Started {
		v.Set("started", "1")
	}
	if n.ReplacedBy != "" {
		v.Set("replaced_by", n.ReplacedBy)
	}
	if n.OutdatedBy != "" {
		v.Set("outdated_by", n.OutdatedBy)
	}

	t.Incarnation = t.Process()
	if len(v) > 0 {
		t.Incarnation += "?" + v.Encode()
	}
}

// Successor returns the site that has replaced the primary, or nil if the note names none.
func (n ClaimNote) Successor() *Successor {
	if n.ReplacedBy == "" {
		return nil
	}
	return &Successor{Site: n.ReplacedBy, At: n.PromotedAt, Replaced: true}
}
