package follow

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// PrimaryTracker tracks the last known state of a directory's primary, across sources and restarts.
type PrimaryTracker struct {
	dir *Directory

	mu    sync.Mutex
	state primaryState
}

func newPrimaryTracker(dir *Directory) *PrimaryTracker {
	now := time.Now()
	return &PrimaryTracker{dir: dir, state: primaryState{began: now, headAt: now}}
}

// snapshot returns a copy of the current state.
func (t *PrimaryTracker) snapshot() primaryState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}

// SetSource records which source the replica follows now; nil means none. With a new source, the last head (report of
// the journal's end) from the previous source is forgotten. What is known of the primary's own head is always kept.
func (t *PrimaryTracker) SetSource(s *Source) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.source = s
	if s != nil {
		if s.Site != t.state.lastSite {
			t.state.found = nil // forget the successor that this site's own search has found
		}
		t.state.lastSite = s.Site
		t.state.sourceHead = nil
	}
}

// setFeed records the open feed on which the source's heads (reports of its journal's end) arrive, or nil if there is
// none. The directory is woken now, and again when the feed falls silent.
func (t *PrimaryTracker) setFeed(heads *feed.Feed) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.advanceHeadTimes()
	t.state.feed = heads
	t.state.sourceHeadAt = time.Time{}
	t.dir.Wakeup.Notify()
	if heads != nil {
		heads.NotifyWhenQuiet(t.dir.Wakeup)
	}
}

// HasFeed reports whether a feed of heads is open.
func (t *PrimaryTracker) HasFeed() bool { return t.snapshot().feed != nil }

// Site returns the name of the primary's site according to the current source. It is empty if that is unknown.
func (t *PrimaryTracker) Site() string {
	state := t.snapshot()
	return state.primary()
}

// HeadSince returns the primary's head if the primary was seen at or after since, and otherwise nil.
func (t *PrimaryTracker) HeadSince(since time.Time) *events.HeadAdvanced {
	if state := t.snapshot(); !state.lastSeen().Before(since) {
		return state.head
	}
	return nil
}

// recordHead processes a head of the source that arrived at a time when the node's copy had applied up to applied.
func (t *PrimaryTracker) recordHead(applied events.Position, head *events.HeadAdvanced, at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.record(head, at, applied, t.isEcho(head))
	t.dir.Wakeup.Notify()
}

// limitCaughtUp moves the time at which the copy last had all of the primary's entries back to since, if it is later.
// The entries that the last head reports may have been written as early as since.
func (t *PrimaryTracker) limitCaughtUp(since time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state.caughtUp.After(since) {
		t.state.caughtUp = since
	}
}

// SetDiverged records how the copy that a resync replaces has left the primary's history. split is nil if it has not.
func (t *PrimaryTracker) SetDiverged(split *api.Split) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.divergedAt = 0
	if split != nil {
		t.state.divergedAt = divergedAt(split, events.InstantOf(t.state.now(time.Now())))
	}
}

// isEcho reports whether a head only repeats what this site relayed about the primary. Without this check, sites that
// follow each other would consider the primary alive forever.
func (t *PrimaryTracker) isEcho(head *events.HeadAdvanced) bool {
	cameThroughHere := head.Origin != nil && slices.Contains(head.Origin.Through, t.dir.Service.Node.Site.UUID)
	return cameThroughHere && !t.dir.followsOwnSite()
}

// Origin returns what this replica passes on about the primary to its own followers: where the primary's journal ends,
// how long ago the primary was heard, and through which sites that news came. It returns nil if there is no primary,
// because the history of the copy own ends with a demotion.
func (t *PrimaryTracker) Origin(own *Copy, now time.Time) *events.Origin {
	if tag := own.Store.Tag(); tag != nil && tag.Reason == events.TagDemoted {
		return nil
	}
	state := t.snapshot()
	o := &events.Origin{Age: now.Sub(state.lastSeen()), Site: state.primary(), Through: []string{t.dir.Service.Node.Site.UUID}}
	if state.sourceHead != nil && state.sourceHead.Origin != nil && !state.echo {
		o.Through = append(o.Through, state.sourceHead.Origin.Through...)
	}
	// Margin is how much earlier than reported the last contact may have been. Release 0.6.0 distrusts a zero.
	o.Margin = max(state.lastSeen().Sub(state.lastContact()), time.Millisecond)
	// While the primary is heard, heartbeats keep advancing the time of contact that the followers derive from this head.
	// An earlier, proven contact may make the margin above small, but does not vouch for those later times. So the
	// margin must be at least the full uncertainty of the relays and the link.
	if o.Age <= api.SilenceGrace {
		o.Margin = max(o.Margin, state.contact.margin+state.linkDelay())
	}
	if state.head != nil {
		o.Logged = state.head.Logged
		o.At = state.head.At
	}
	if o.At != 0 {
		o.At += events.Instant(state.confirmedFor())
	}
	return o
}

// Now estimates the time on the primary's clock, which stamps the messages: its last reported time plus the time
// elapsed since. So neither clock skew nor a clock step here changes a delay. Before the first head it uses the local
// clock.
func (t *PrimaryTracker) Now() time.Time {
	state := t.snapshot()
	return state.now(time.Now())
}

// now is [PrimaryTracker.Now] for a time of the local clock.
func (p *primaryState) now(local time.Time) time.Time {
	if !p.seen() {
		return local
	}
	return p.head.At.Time().Add(local.Sub(p.headAt))
}

// SiteID returns the UUID of the source's site if the source is the primary, and otherwise "".
func (t *PrimaryTracker) SiteID() string {
	if src := t.snapshot().source; src != nil && src.IsPrimary() {
		return src.SiteID
	}
	return ""
}

// LastSite returns the name of the last known primary's site, or else of the only peer. It is empty if several sites
// could be primary.
func (t *PrimaryTracker) LastSite() string {
	state := t.snapshot()
	if state.head != nil && state.head.Origin != nil && state.head.Origin.Site != "" {
		return state.head.Origin.Site
	}
	if peers := t.dir.Peers(); state.headSite == "" && len(peers) == 1 {
		return peers[0].Site
	}
	return state.headSite
}

// headSaveInterval is how often the source's head is saved while it advances.
const headSaveInterval = 5 * time.Second

// saveHeads periodically stores the primary's last known head (the end of its journal) in the stream POSITIONS, and
// once more when ctx ends. So even after a restart, a forced promotion can report what it would lose.
func (t *PrimaryTracker) saveHeads(ctx context.Context) error {
	var saved events.HeadHeard
	poller := t.dir.Wakeup.Poller()
	for first := true; ; first = false {
		ended := !poller.Next(ctx, headSaveInterval, !first)
		fact := t.headFact()
		changed := fact.Head.Position != saved.Head.Position
		if t.snapshot().dating == undated { // the time of the last contact is unreliable, but the next process would trust it
			fact = events.HeadHeard{}
			changed = false
		}
		// At the end even an unchanged head is saved, in order to record when an idle primary was last seen.
		if changed || (ended && fact.Head.Position != 0) {
			saved = fact
			if err := t.publishHead(ctx, fact); err != nil {
				t.dir.Log.Warn("saving the source's head failed", "error", err)
			}
		}
		if ended {
			return nil
		}
	}
}

// headFact builds the record that stores, across restarts, where the primary's journal ended when the primary was last
// heard, and when that was.
func (t *PrimaryTracker) headFact() events.HeadHeard {
	state := t.snapshot()
	fact := events.HeadHeard{
		Directory:  t.dir.ID,
		Client:     t.dir.Service.Followers.Self(),
		Source:     state.headSite,
		At:         stampOf(state.lastSeen()),
		DivergedAt: state.divergedAt,
		Reads:      events.RevisionNewest,
	}
	if earliest := state.earliestStamp(); earliest < fact.At {
		fact.Earliest = earliest
	}
	if state.head != nil {
		fact.Head = state.head.Logged
		if state.head.Origin != nil {
			fact.Primary = cmp.Or(state.head.Origin.Site, state.namedPrimary)
		}
	}
	return fact
}

// publishHead saves a head, even if the session has just ended.
func (t *PrimaryTracker) publishHead(ctx context.Context, fact events.HeadHeard) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), t.dir.Timeouts.Request)
	defer cancel()
	return t.dir.Token.Publish(ctx, &fact)
}

// Load restores the primary's last known head (the end of its journal), which an earlier process has saved in the
// stream POSITIONS. A head that has already arrived takes precedence. Failures are only logged.
func (t *PrimaryTracker) Load(ctx context.Context) {
	subject := events.HeardSubject(t.dir.ID, t.dir.Service.Followers.Self())
	m, err := t.dir.Service.Bus.Last(ctx, events.StreamPositions, subject)
	if err != nil {
		if !errors.Is(err, bus.ErrNotFound) {
			t.dir.Log.Warn("loading the source's saved head failed", "error", err)
		}
		return
	}
	fact, err := events.Unmarshal(m.Data)
	saved, ok := fact.(*events.HeadHeard)
	if err != nil || !ok {
		t.dir.Log.Warn("the saved head of the source cannot be decoded", "error", err)
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state.head == nil {
		t.state.restore(saved, time.Now())
	}
}

// RecordOwnClaim updates when a primary was last seen from the copy's newest claim, which may be nil. If the claim is
// this site's demotion, this site itself was primary until then, however old the saved head is. But another site may
// have been primary too, since an unknown time, so the loss of a forced promotion becomes unknown.
func (t *PrimaryTracker) RecordOwnClaim(claim *events.TagClaimed) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.recordOwnClaim(claim, t.dir.Service.Node.Site.UUID)
}

// primaryState is the last known state of the source and, through it, of the primary. Its heads are immutable.
type primaryState struct {
	source       *Source              // nil while there is none
	lastSite     string               // the site of the source that was followed last
	feed         *feed.Feed           // the open feed of heads, if any
	sourceHead   *events.HeadAdvanced // the last head from that source
	sourceHeadAt time.Time            // when it arrived
	echo         bool                 // that head only repeats what this site relayed about the primary

	head         *events.HeadAdvanced // the primary's
	headAt       time.Time            // when the primary was last seen, perhaps by an earlier process; initially began
	headSite     string               // the site that sent head
	namedPrimary string               // the last primary that a relay named; a relay that has lost contact names none
	caughtUp     time.Time            // when this copy was last known to have caught up
	began        time.Time            // when this process began to follow

	found *events.Successor // see [PrimaryTracker.SetSuccessor]

	divergedAt events.Instant // see [PrimaryTracker.SetDiverged]

	contact  contact
	dating   dating         // of headAt
	earliest events.Instant // [events.HeadHeard.Earliest], if an earlier process has saved head
	// setBack is how far the primary's clock was set back before it logged up to setBackBefore.
	setBack       time.Duration
	setBackBefore events.Position
}

// contact has what is needed to compute a time at which the primary was certainly still in contact. The field headAt of
// primaryState can be too late for that: it includes the delay of the link, and a relay's heartbeats advance it until
// the relay notices that the primary is silent.
type contact struct {
	claimed time.Time     // by the source's last head; zero if no head has dated a contact
	margin  time.Duration // by which relays may have made that too late
	proven  time.Time     // by earlier heads
}

// lastContact returns a time up to which the primary has certainly logged nothing beyond its last known head. It is a
// cautious form of the time when the primary was last seen: it subtracts the delay of the link, and the margin by which
// relays (replicas that pass the primary's heads on) may have dated the contact too late.
func (p *primaryState) lastContact() time.Time {
	seen := p.lastSeen()
	if p.contact.claimed.IsZero() { // no head has stated a time of contact
		return seen
	}
	certain := p.contact.claimed.Add(p.confirmedFor() - p.contact.margin - p.linkDelay())
	if at := later(p.contact.proven, certain); at.Before(seen) {
		return at
	}
	return seen
}

// linkDelay returns the delay of the feed that keeps the primary's head current, or zero if there is none.
func (p *primaryState) linkDelay() time.Duration {
	if !p.keptCurrent() {
		return 0
	}
	return p.feed.Delay()
}

// recordContact updates p.contact, the evidence of when the primary was certainly still in contact. origin is a head of
// the primary (a report of where its journal ends), which claims that the primary was seen at seenAt. The head may have
// come through relays, which are replicas that pass it on. recordContact must be called before origin is stored in
// p.head.
func (p *primaryState) recordContact(origin *events.HeadAdvanced, seenAt time.Time) {
	news := p.isNews(origin, seenAt)
	if isFromRestartedRelay(origin) {
		if news {
			p.contact = contact{}
		}
		return
	}

	// claimed is the time of contact according to this head, and proven is the time that earlier heads have made certain.
	next := contact{claimed: seenAt, proven: p.contact.proven}
	otherTag := p.head != nil && origin.Logged.Position.Tag() != p.head.Logged.Position.Tag()
	switch {
	case news && otherTag: // it may be another primary
		next.proven = time.Time{}
	case !p.contact.claimed.IsZero():
		next.proven = p.lastContact()
	}

	if relayed := origin.Origin; relayed != nil {
		// Each relay may date the contact too late by RelayDelayMax. The last relay reports the margin of those before it.
		next.margin = relayed.Margin + host.RelayDelayMax
	}
	p.contact = next
}

// dating says how the time of the last contact with the primary is known.
type dating int

const (
	measured dating = iota // as elapsed time, here and at each relay
	byClock                // as a time of day that an earlier process has saved
	undated                // not well enough to bound a loss
)

// clockTolerance is the difference between clocks that the delay of a message can explain.
const clockTolerance = time.Second

// restore sets the primary's last known head (the end of its journal) from the record that an earlier process has
// saved. The age of that head can only be computed from the time of day. If the saved time lies in the future, the
// clock has changed, and the age counts as unknown.
func (p *primaryState) restore(saved *events.HeadHeard, now time.Time) {
	p.head = &events.HeadAdvanced{Directory: saved.Directory, Logged: saved.Head}
	if saved.Primary != "" {
		p.head.Origin = &events.Origin{Site: saved.Primary}
	}
	p.headSite = saved.Source
	p.namedPrimary = saved.Primary
	p.earliest = saved.Earliest
	p.divergedAt = saved.DivergedAt
	age := now.Sub(saved.At.Time())
	p.headAt = now.Add(-max(0, age)) // derived from now, so that it also ages by elapsed time
	p.dating = byClock
	if age < -clockTolerance {
		p.dating = undated
	}
}

// earliestStamp returns the most cautious time from which a primary may have written entries that this replica has not
// heard of. It is the earliest of these: the last contact by the local clock, the last contact by the primary's clock,
// the forced promotion of a successor, and p.earliest, which comes from before a restart.
func (p *primaryState) earliestStamp() events.Instant {
	at := stampOf(p.lastContact())
	if p.seen() {
		at = min(at, p.head.At+events.Instant(p.confirmedFor()))
	}
	if s := p.successor(nil); s != nil && !s.Recreated {
		at = min(at, s.At)
	}
	if p.earliest != 0 {
		at = min(at, p.earliest)
	}
	return at
}

// stampOf converts t, a reading of the local clock, into a time of day that never makes t look more recent than it is.
// If the clock has been set back since t, the result is moved back by as much. A step forward is not corrected, because
// the machine may have been suspended, and then that time has really passed.
func stampOf(t time.Time) events.Instant {
	return events.InstantOf(t.Add(min(0, clockStepSince(t))))
}

// clockStepSince returns how far the local clock was set forward since t was read from it.
func clockStepSince(t time.Time) time.Duration {
	now := time.Now()
	byWallClock := now.Round(0).Sub(t) // Round(0) strips the monotonic reading
	elapsed := now.Sub(t)
	return (byWallClock - elapsed).Round(clockTolerance / 10) // the two readings are not simultaneous
}

// record updates what is known of the primary from a head, the source's report of where the journal ends. The head
// arrived at the time at, when the copy had applied up to applied. echo means that the head only repeats what this site
// itself has passed on about the primary, so it is no evidence that the primary is alive.
func (p *primaryState) record(head *events.HeadAdvanced, at time.Time, applied events.Position, echo bool) {
	// A copy that has reached the previous head was caught up for as long as that head was current.
	if p.head != nil && applied >= p.head.Logged.Position {
		p.caughtUp = later(p.caughtUp, p.lastSeen())
	}

	origin, seenAt := PrimaryHead(head, at)
	if echo {
		p.advanceHeadTimes()
	} else {
		p.recordContact(origin, seenAt)
	}
	p.sourceHeadAt = at
	p.sourceHead = head
	p.echo = echo
	if echo || !p.isNews(origin, seenAt) {
		return
	}

	// The head replaces the known one of the primary.
	p.recordSetBack(origin, seenAt, applied)
	p.dating = measured
	p.earliest = 0
	if isFromRestartedRelay(origin) { // that replica has dated the contact by its own clock, which may be slow
		p.dating = byClock
		p.earliest = origin.Logged.Time
	}
	p.head = origin
	p.headAt = seenAt
	if p.caughtUp.After(seenAt) {
		p.caughtUp = seenAt
	}
	if p.source != nil {
		p.headSite = p.source.Site
		p.namedPrimary = cmp.Or(p.primary(), p.namedPrimary)
	}
	if applied >= origin.Logged.Position {
		p.caughtUp = seenAt
	}
}

// isFromRestartedRelay reports whether the sender of a primary's head has not heard the primary since it started.
func isFromRestartedRelay(origin *events.HeadAdvanced) bool {
	return origin.Origin != nil && origin.At == 0
}

// isNews reports whether origin, a head of the primary (a report of where its journal ends) that dates from seenAt,
// replaces the known head. A head from a relay (a replica that passes heads on) that has not heard the primary since
// its restart must have a later position.
//
// Any other head replaces the known head unless it is older. Even an older head does so if it has a later position, or
// comes from the same site as the known head. The same site may correct itself, because a relay notices only after a
// while that the primary is silent.
func (p *primaryState) isNews(origin *events.HeadAdvanced, seenAt time.Time) bool {
	if isFromRestartedRelay(origin) {
		return origin.Logged.Position != 0 && (p.head == nil || origin.Logged.Position > p.head.Logged.Position)
	}
	if !p.seen() {
		return true
	}
	older := seenAt.Before(p.headAt)
	reachesFurther := origin.Logged.Position > p.head.Logged.Position
	sameSite := p.source != nil && p.source.Site == p.headSite
	return !older || reachesFurther || sameSite
}

// recordSetBack detects that the primary's clock was set back between its last known head (report of its journal's end)
// and the new head origin, which dates from seenAt. The primary's timestamps then understate the period of the writes
// that the copy lacks, so the lost time is added up in p.setBack. That sum is dropped once the copy has applied past
// the affected entries.
func (p *primaryState) recordSetBack(origin *events.HeadAdvanced, seenAt time.Time, applied events.Position) {
	if applied > p.setBackBefore {
		p.setBack = 0
	}
	if !p.seen() || origin.At == 0 {
		return
	}
	if lost := seenAt.Sub(p.headAt) - origin.At.Sub(p.head.At); lost > clockTolerance {
		p.setBack += lost
		p.setBackBefore = origin.Logged.Position
	}
}

// recordOwnClaim handles the case that the copy's newest claim is the demotion of this site, whose UUID is self, and
// that no primary has been heard since. A primary then counts as last seen at the demotion. That time is marked as
// unfit to bound a loss, because another site may have been primary since an unknown time.
func (p *primaryState) recordOwnClaim(claim *events.TagClaimed, self string) {
	ownDemotion := claim != nil && claim.Site == self && claim.Reason == events.TagDemoted
	if !ownDemotion || p.seen() {
		return
	}
	p.dating = undated
	// A demotion that seems to be later than the start of following means that the clock was set back. Using its time
	// would make new heads look old.
	if at := claim.Mark.Time.Time(); at.Before(p.began) {
		p.headAt = later(p.headAt, at)
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// lastSeen returns when the primary was last seen. A feed sends a head (a report of the journal's end) only when it
// changes, so the last head stays current for as long as the feed is alive.
func (p *primaryState) lastSeen() time.Time {
	at := p.headAt.Add(p.confirmedFor())
	if p.dating != measured && clockStepSince(at) > 0 { // the clock may have been slow when the head was restored
		return at.Round(0) // without the monotonic reading, the age is computed from the corrected clock
	}
	return at
}

// confirmedFor returns for how long after its arrival the primary's last head (report of its journal's end) is known to
// have stayed true. A feed sends only changes, so that is the time until the feed's last sign of activity. It is zero
// if no feed keeps the head current.
func (p *primaryState) confirmedFor() time.Duration {
	if !p.keptCurrent() {
		return 0
	}
	if p.sourceHead != nil && p.sourceHead.Origin != nil {
		relayed := p.sourceHead.Origin
		if relayed.At == 0 || relayed.Age > api.SilenceGrace {
			return 0 // the relay is alive, but does not hear the primary
		}
	}
	return max(0, p.feed.LastSeen().Sub(p.sourceHeadAt))
}

// keptCurrent reports whether a feed keeps the primary's head current. The directory is then notified when the head
// changes and when the source falls silent.
func (p *primaryState) keptCurrent() bool {
	return p.feed != nil && !p.sourceHeadAt.IsZero() && !p.echo
}

// advanceHeadTimes moves the stored times of the primary's last head (report of its journal's end) forward, by the
// period for which a live feed has shown that head to be still true. It must be called before the feed stops keeping
// the head current. Otherwise that period would be forgotten, and the time when the primary was last seen would jump
// back.
func (p *primaryState) advanceHeadTimes() {
	confirmed := p.confirmedFor()
	if !p.contact.claimed.IsZero() {
		p.contact.claimed = p.contact.claimed.Add(confirmed - p.linkDelay())
	}
	p.headAt = p.headAt.Add(confirmed)
	if p.head != nil && p.head.At != 0 {
		head := *p.head
		head.At += events.Instant(confirmed)
		p.head = &head
	}
}

// primary returns the name of the primary's site according to the current source, which is either the primary itself or
// a replica that names it. The result is empty if the site is unknown.
func (p *primaryState) primary() string {
	switch {
	case p.source == nil:
		return ""
	case p.source.IsPrimary():
		return p.source.Site
	case p.sourceHead != nil && p.sourceHead.Origin != nil && !p.echo:
		return p.sourceHead.Origin.Site
	}
	return ""
}

// headOrigin returns the site whose journal the primary's head describes. It is empty if a relay sent the head and
// never named that site.
func (p *primaryState) headOrigin() string {
	if p.head != nil && p.head.Origin != nil {
		return cmp.Or(p.head.Origin.Site, p.namedPrimary)
	}
	return p.headSite
}

// seen reports whether this follower, and not just an earlier process, has received a head of the primary.
func (p *primaryState) seen() bool { return p.head != nil && p.head.At != 0 }

// dated reports whether a head of the primary is known, and when it was current.
func (p *primaryState) dated() bool { return p.head != nil && p.dating != undated }

// headStale reports whether the source's position is unknown because its feed has ended or sent no head yet. A process
// there may have released the directory, and another may have logged more already.
func (p *primaryState) headStale() bool {
	return p.source != nil && (p.feed == nil || p.sourceHeadAt.IsZero())
}

// lagSample collects what is needed to compute the lag of a copy that has applied up to applied: the primary's last
// head (the end of its journal), and the times at which that head was current.
func (p *primaryState) lagSample(applied events.Mark) lagSample {
	v := lagSample{seenAt: p.lastSeen(), caughtUp: p.caughtUp, applied: applied, began: p.began}
	if p.head != nil {
		v.known = true
		v.head = p.head.Logged
		v.headTime = p.head.At
		// A head without a time was received by an earlier process, perhaps long after the primary wrote its last entry.
		// So the saved time of the last contact is used, if that is later than the entry.
		if v.headTime == 0 {
			v.headTime = max(v.head.Time, cmp.Or(p.earliest, stampOf(p.headAt)))
		} else {
			v.headTime += events.Instant(p.confirmedFor())
		}
	}
	return v
}
