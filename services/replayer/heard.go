package replayer

import (
	"cmp"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
)

// heard is what is known of a source, and through it of the primary. Its heads are replaced, never changed.
type heard struct {
	source   *source              // nil while there is none
	lastSite string               // that of the source which was followed last
	feed     *feed.Feed           // tells heads while the source feeds
	newest   *events.HeadAdvanced // the last head of that source
	toldAt   time.Time            // when it came
	echo     bool                 // it has of the primary only what this site has said

	head   *events.HeadAdvanced // the primary's
	headAt time.Time            // when the primary was heard last, perhaps by an earlier process; else began
	headOf string               // the site that told it
	named  string               // the primary that a relay named last: one that has lost it names none
	level  time.Time            // when this copy was last seen to be level with its source
	began  time.Time            // when this process began to follow
}

// note takes a head that came at a time, when the copy had applied up to a position.
func (h *heard) note(head *events.HeadAdvanced, at time.Time, applied events.Position, echo bool) {
	if h.head != nil && applied >= h.head.Logged.Position { // and was as long as nothing else was told
		h.level = later(h.level, h.lastSaid())
	}
	if echo {
		h.keepStill()
	}
	h.toldAt, h.newest, h.echo = at, head, echo
	if echo {
		return
	}
	origin, said := heardOf(head, at)
	if h.head != nil && said.Before(h.headAt) && h.head.At != 0 {
		return // it was heard later from another site
	}
	h.head, h.headAt = origin, said
	if h.source != nil {
		h.headOf = h.source.site
		h.named = cmp.Or(h.primary(), h.named)
	}
	if applied >= origin.Logged.Position {
		h.level = said
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// lastSaid returns when the primary was heard last. A source that feeds says only what is new: as
// long as it is heard, all is as it was told.
func (h *heard) lastSaid() time.Time { return h.headAt.Add(h.still()) }

// still returns for how long that has been so.
func (h *heard) still() time.Duration {
	if !h.fed() {
		return 0
	}
	return max(0, h.feed.Heard().Sub(h.toldAt))
}

// fed reports whether a feed vouches for what is known of the primary. Then the directory stirs when that
// changes, and when the source falls silent.
func (h *heard) fed() bool { return h.feed != nil && !h.toldAt.IsZero() && !h.echo }

// keepStill keeps when the primary was heard last, before what was told of it counts no more.
func (h *heard) keepStill() {
	still := h.still()
	h.headAt = h.headAt.Add(still)
	if h.head != nil && h.head.At != 0 {
		head := *h.head
		head.At += events.Instant(still)
		h.head = &head
	}
}

// primary names the site that owns the directory, as far as the source knows.
func (h *heard) primary() string {
	switch {
	case h.source == nil:
		return ""
	case h.source.owns():
		return h.source.site
	case h.newest != nil && h.newest.Origin != nil && !h.echo:
		return h.newest.Origin.Site
	}
	return ""
}

// headFrom names the site that logged the newest head; empty if a relay never said.
func (h *heard) headFrom() string {
	if h.head != nil && h.head.Origin != nil {
		return cmp.Or(h.head.Origin.Site, h.named)
	}
	return h.headOf
}

// atAll reports whether the primary was heard since this follower began: not only by an
// earlier one.
func (h *heard) atAll() bool { return h.head != nil && h.head.At != 0 }

// untold reports whether nobody at the source says how far it is: a process has let go of the directory there,
// and another one may have logged more already.
func (h *heard) untold() bool {
	return h.source != nil && h.source.begin.Feeds && (h.feed == nil || h.toldAt.IsZero())
}

// view takes a reading.
func (h *heard) view(applied events.Mark) view {
	v := view{heard: h.lastSaid(), level: h.level, applied: applied, began: h.began}
	if h.head != nil {
		v.known, v.head, v.said = true, h.head.Logged, h.head.At
		if v.said == 0 { // it was heard by an earlier process
			v.said = v.head.Time
		} else {
			v.said += events.Instant(h.still())
		}
	}
	return v
}
