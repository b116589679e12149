package model

import (
	"slices"
	"time"
)

// History has every content that a name of an image has had or may have had.
//
// Several contents are current while the outcome of a change is not known. The change first offers its result. Its
// acknowledgement, or a later read, then confirms one.
type History struct {
	versions  []*version
	current   []*version
	unflushed []*version // replaced, but not outdated
}

// version is a content with its times. It is replaced when a later one is confirmed, and outdated when that is also
// flushed. Until then only a gateway's cache may have the later one.
type version struct {
	content                     Content
	offered, replaced, outdated time.Time
	revived                     bool // by a power cut
}

// VersionBytes is the memory that a history takes for each content: the size class of a version, and a pointer to it.
const VersionBytes = 2304 + 8

// NewHistory returns the history of a name that has never had an image.
func NewHistory() *History {
	h := new(History)
	h.Offer(time.Time{}, Absent())
	return h
}

// Offer adds contents that the image may have from now on, and returns those that were not current yet.
func (h *History) Offer(now time.Time, contents ...Content) (added []Content) {
	for _, c := range contents {
		if !slices.ContainsFunc(h.current, func(v *version) bool { return v.content == c }) {
			v := &version{content: c, offered: now}
			h.versions, h.current = append(h.versions, v), append(h.current, v)
			added = append(added, c)
		}
	}
	return added
}

// Revive is [History.Offer] for the earlier contents that a power cut may bring back.
func (h *History) Revive(now time.Time, contents ...Content) {
	added := h.Offer(now, contents...)
	for _, v := range h.current[len(h.current)-len(added):] {
		v.revived = true
	}
}

// Withdraw takes back the offers of a change that was refused.
func (h *History) Withdraw(now time.Time, contents ...Content) {
	if rest := slices.DeleteFunc(h.Current(), func(c Content) bool { return slices.Contains(contents, c) }); len(rest) > 0 {
		h.Confirm(now, rest...)
	}
}

// Confirm records that the image has one of these contents.
func (h *History) Confirm(now time.Time, contents ...Content) {
	h.Offer(now, contents...)
	for _, v := range h.current {
		if !slices.Contains(contents, v.content) {
			v.replaced, h.unflushed = now, append(h.unflushed, v)
		}
	}
	h.current = slices.DeleteFunc(h.current, func(v *version) bool { return !v.replaced.IsZero() })
}

// Flush records that the primary now has all changes that were confirmed up to a time.
func (h *History) Flush(upTo, now time.Time) {
	for len(h.unflushed) > 0 && !h.unflushed[0].replaced.After(upTo) {
		h.unflushed[0].outdated, h.unflushed = now, h.unflushed[1:]
	}
}

// Unflushed returns the contents that were replaced since a time, by changes that are not flushed.
func (h *History) Unflushed(since time.Time) (contents []Content) {
	for _, v := range h.unflushed {
		if !v.replaced.Before(since) {
			contents = append(contents, v.content)
		}
	}
	return contents
}

// Len counts the contents that the history holds.
func (h *History) Len() int { return len(h.versions) }

// Current returns the contents that the image may have now.
func (h *History) Current() (contents []Content) {
	for _, v := range h.current {
		contents = append(contents, v.content)
	}
	return contents
}

// Span is a period in which a copy was made. A zero time leaves that end open.
type Span struct {
	From, To time.Time
	// OnlyFlushed is set if the copy may lack writes that were not flushed.
	OnlyFlushed bool
}

// Overlaps reports whether two periods have a time in common.
func (s Span) Overlaps(other Span) bool {
	return (s.To.IsZero() || !s.To.Before(other.From)) && (other.To.IsZero() || !other.To.Before(s.From))
}

func (s Span) has(v *version) bool {
	end := v.replaced
	if s.OnlyFlushed {
		end = v.outdated
	}
	return s.Overlaps(Span{From: v.offered, To: end})
}

// During returns the contents that the image may have had in a period.
func (h *History) During(s Span) (contents []Content) {
	for _, v := range h.versions {
		if s.has(v) {
			contents = append(contents, v.content)
		}
	}
	return contents
}

// Had reports whether the image may have had a content in a period.
func (h *History) Had(c Content, s Span) bool {
	return slices.ContainsFunc(h.versions, func(v *version) bool { return s.has(v) && v.content == c })
}

// FirstOffered returns when the image may first have had a content.
func (h *History) FirstOffered(c Content) time.Time {
	for _, v := range h.versions {
		if v.content == c {
			return v.offered
		}
	}
	return time.Time{}
}

// Lasted reports whether the image may still have had a content at a time, or later. A later power cut does not count: that
// takes the other images of the directory back too.
func (h *History) Lasted(c Content, until time.Time) bool {
	return slices.ContainsFunc(h.versions, func(v *version) bool {
		laterCut := v.revived && v.offered.After(until)
		return !laterCut && Span{From: until}.has(v) && v.content == c
	})
}

// FirstReplaced returns when a content was replaced for the first time, or zero.
func (h *History) FirstReplaced(c Content) time.Time {
	for _, v := range h.versions {
		if v.content == c {
			return v.replaced
		}
	}
	return time.Time{}
}

// AbsentTogether reports whether there may have been a moment since a time at which none of the images existed.
func AbsentTogether(since time.Time, images ...*History) bool {
	moments, absent := []time.Time{since}, Absent()
	for _, h := range images {
		for _, v := range h.versions {
			if v.content == absent && v.offered.After(since) {
				moments = append(moments, v.offered)
			}
		}
	}
	return slices.ContainsFunc(moments, func(at time.Time) bool {
		return !slices.ContainsFunc(images, func(h *History) bool { return !h.Had(absent, Span{From: at, To: at}) })
	})
}

// FirstMissed returns when the first change was flushed that a copy with this content lacks. It ignores changes up to a
// time. It returns zero if there is none.
func (h *History) FirstMissed(c Content, after time.Time) (first time.Time) {
	for _, v := range h.versions {
		if v.content == c && v.outdated.IsZero() {
			return time.Time{}
		}
		if v.content == c && v.outdated.After(after) {
			after = v.outdated.Add(-1)
		}
	}
	for _, v := range h.versions {
		if v.outdated.After(after) && (first.IsZero() || v.outdated.Before(first)) {
			first = v.outdated
		}
	}
	return first
}

// Lacking returns the writes that the image has for certain, and that a content lacks.
func (h *History) Lacking(c Content) (stamps []Stamp) {
	for i, s := range h.current[0].content {
		uncertain := slices.ContainsFunc(h.current, func(v *version) bool { return v.content[i] != s })
		if s != 0 && s < noImage && s != c[i] && !uncertain {
			stamps = append(stamps, s)
		}
	}
	return stamps
}
