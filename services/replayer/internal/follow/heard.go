package follow

import (
	"cmp"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
)

// primaryState is the last known state of the source and, through it, of the primary. Its heads are immutable.
type primaryState struct {
	source   *Source              // nil while there is none
	lastSite string               // the site of the source that was followed last
	feed     *feed.Feed           // the open feed of heads, if any
	newest   *events.HeadAdvanced // the last head from that source
	newestAt time.Time            // when it arrived
	echo     bool                 // that head only repeats what this site relayed about the primary

	head         *events.HeadAdvanced // the primary's
	headAt       time.Time            // when the primary was last seen, perhaps by an earlier process; initially began
	headSite     string               // the site that sent head
	namedPrimary string               // the last primary that a relay named; a relay that has lost contact names none
	caughtUp     time.Time            // when this copy was last known to have caught up
	began        time.Time            // when this process began to follow
}

// record processes a head that arrived at a time when the copy had applied up to applied.
func (p *primaryState) record(head *events.HeadAdvanced, at time.Time, applied events.Position, echo bool) {
	if p.head != nil && applied >= p.head.Logged.Position { // it stayed caught up for as long as the previous head was current
		p.caughtUp = later(p.caughtUp, p.lastSeen())
	}
	if echo {
		p.freeze()
	}
	p.newestAt, p.newest, p.echo = at, head, echo
	if echo {
		return
	}
	origin, seenAt := PrimaryHead(head, at)
	if p.head != nil && seenAt.Before(p.headAt) && p.head.At != 0 {
		return // another site has relayed a more recent head
	}
	p.head, p.headAt = origin, seenAt
	if p.source != nil {
		p.headSite = p.source.Site
		p.namedPrimary = cmp.Or(p.primary(), p.namedPrimary)
	}
	if applied >= origin.Logged.Position {
		p.caughtUp = seenAt
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// lastSeen returns when the primary was last seen. A feed sends only changes, so the last head stays current for as
// long as the feed is alive.
func (p *primaryState) lastSeen() time.Time { return p.headAt.Add(p.confirmedFor()) }

// confirmedFor returns how long the feed has been alive since the last head.
func (p *primaryState) confirmedFor() time.Duration {
	if !p.fed() {
		return 0
	}
	return max(0, p.feed.Heard().Sub(p.newestAt))
}

// fed reports whether a feed keeps the primary's head current. The directory is then notified when the head changes and
// when the source falls silent.
func (p *primaryState) fed() bool { return p.feed != nil && !p.newestAt.IsZero() && !p.echo }

// freeze adds confirmedFor to the head's times. It is called before the feed stops vouching for that head.
func (p *primaryState) freeze() {
	confirmed := p.confirmedFor()
	p.headAt = p.headAt.Add(confirmed)
	if p.head != nil && p.head.At != 0 {
		head := *p.head
		head.At += events.Instant(confirmed)
		p.head = &head
	}
}

// primary returns the name of the primary's site according to the source.
func (p *primaryState) primary() string {
	switch {
	case p.source == nil:
		return ""
	case p.source.IsPrimary():
		return p.source.Site
	case p.newest != nil && p.newest.Origin != nil && !p.echo:
		return p.newest.Origin.Site
	}
	return ""
}

// headOrigin returns the site that logged the newest head. It is empty if a relay never named it.
func (p *primaryState) headOrigin() string {
	if p.head != nil && p.head.Origin != nil {
		return cmp.Or(p.head.Origin.Site, p.namedPrimary)
	}
	return p.headSite
}

// seen reports whether this follower, and not just an earlier process, has received a head of the primary.
func (p *primaryState) seen() bool { return p.head != nil && p.head.At != 0 }

// headStale reports whether the source's position is unknown because its feed has ended or sent no head yet. A process
// there may have released the directory, and another may have logged more already.
func (p *primaryState) headStale() bool {
	return p.source != nil && p.source.Registration.Feeds && (p.feed == nil || p.newestAt.IsZero())
}

// lagSample returns the input for computing the lag.
func (p *primaryState) lagSample(applied events.Mark) lagSample {
	v := lagSample{seenAt: p.lastSeen(), caughtUp: p.caughtUp, applied: applied, began: p.began}
	if p.head != nil {
		v.known, v.head, v.headTime = true, p.head.Logged, p.head.At
		if v.headTime == 0 { // an earlier process received the head
			v.headTime = v.head.Time
		} else {
			v.headTime += events.Instant(p.confirmedFor())
		}
	}
	return v
}
