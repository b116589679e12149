// Package syncmirror makes the flushes of a synchronous directory wait for another site.
//
// Heads ask followers to confirm how far their own journals are safe. A flush, a FUA write and the close of a session
// that has written are first made safe here. They are then held until a follower at another site has confirmed a mark
// of this history at or after them. An operation waits likewise, but outside the operation lock. Flushes that are still
// held when the directory closes fail. Of the state (see [phase]) only the alarm is stored, which the next opening
// resumes. Local images are not affected.
package syncmirror

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
	"tidemark/services/journal/internal/writer"
)

// marksMax is roughly how many message ends are cached to validate confirmations. Older ones are read from the log.
const marksMax = 4096

// Tracker holds the flushes of an open directory until a follower at another site has confirmed them. Enabled, Hold and
// Await may be called on a nil Tracker, which holds nothing.
type Tracker struct {
	cfg  Config
	wake chan struct{} // the phase or the next deadline may have changed

	mu          sync.Mutex
	state       syncState
	ended       bool
	marks       []events.Mark            // ends of applied but unconfirmed messages, oldest first
	confirmedBy string                   // the follower with the highest confirmation
	unfit       map[string]api.Unfitness // from each follower's latest confirmation
}

// Config is what a [Tracker] needs from an open directory.
type Config struct {
	*host.Copy
	// Urgency is that of the copy's applier. The tracker sets it while the directory is synchronous.
	Urgency *applier.Urgency
	// AwayTimeout is how long a flush waits before the other site counts as away.
	AwayTimeout time.Duration
	Setting     Setting
	// Unapplied is [writer.Writer.Unapplied]. It is called only after [Tracker.LoadSetting].
	Unapplied func(events.Mark) bool
	// LastSeen returns when a follower of the journal last made contact; zero if it never did.
	LastSeen func(follower string, now time.Time) time.Time
}

// Setting returns the directory's own journal settings, and a channel that is closed when they may have changed.
type Setting func() (events.JournalConfigured, <-chan struct{})

// NewTracker returns a tracker that holds no flush until [Tracker.LoadSetting] is called.
func NewTracker(cfg Config) *Tracker {
	return &Tracker{
		cfg:   cfg,
		state: syncState{awayTimeout: cfg.AwayTimeout},
		wake:  make(chan struct{}, 1),
		unfit: map[string]api.Unfitness{},
	}
}

// Enabled reports whether the directory is set to be synchronous.
func (t *Tracker) Enabled() bool { return t != nil && t.cfg.Urgency.On() }

// update calls f under the lock, and then completes the flushes that f returns.
func (t *Tracker) update(f func(now time.Time) []pendingFlush) {
	t.mu.Lock()
	phaseBefore := t.state.phase
	deadlineBefore := t.state.nextDeadline()
	due := f(time.Now())
	changed := phaseBefore != t.state.phase || !deadlineBefore.Equal(t.state.nextDeadline())
	t.mu.Unlock()
	if changed {
		wait.Wake(t.wake)
	}
	for _, f := range due {
		if f.done != nil {
			f.done(nil)
		}
	}
}

// Begin loads the directory's setting for synchronous mirroring for the first time, once the opening's claim is
// applied. If that claim is a promotion that has replaced another site's primary, the site that would confirm flushes
// is gone. Flushes then complete without a confirmation until a replica has caught up.
func (t *Tracker) Begin() {
	t.LoadSetting()
	if t.cfg.Store.Tag().Note().Replaces {
		t.update(func(now time.Time) []pendingFlush { return t.state.failOver(now, now) })
	}
}

// failedOver reports whether the last promotion in a history has replaced a primary.
func failedOver(tags []events.TagClaimed) bool {
	for _, t := range slices.Backward(tags) {
		if t.Reason == events.TagForced || t.Reason == events.TagPromoted {
			return t.Note().Replaces
		}
	}
	return false
}

// LoadSetting applies the directory's current setting, and returns a channel that is closed when it may have changed.
func (t *Tracker) LoadSetting() <-chan struct{} {
	set, changed := t.cfg.Setting()
	whenAway := set.Synchronous
	if whenAway != "" && whenAway != events.AwayDegrade {
		whenAway = events.AwayWait // a mode of a later version: choose the strictest
	}
	// Urgency also decides whether Hold holds flushes. It is set before the journal's end is read below. Otherwise a
	// flush after that position could complete without waiting for the other site.
	t.cfg.Urgency.Set(whenAway != "")
	t.update(func(now time.Time) []pendingFlush {
		return t.state.set(whenAway, t.cfg.Applier.Marks().Logged.Position, now)
	})
	return changed
}

// Run applies changes of the setting, makes timed transitions and publishes alarms, until ctx ends. Then it fails the
// flushes that are still held.
func (t *Tracker) Run(ctx context.Context) error {
	defer t.end()
	alarm := t.restoreAlarm(ctx)
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	wasGuaranteed := false
	for {
		changed := t.LoadSetting()
		guaranteed := t.Guaranteed() != 0
		// The replica learns of the guarantee from the heads (events.HeadAdvanced). An idle directory sends no heads, so
		// it is woken when the guarantee begins or ends.
		if guaranteed != wasGuaranteed {
			wasGuaranteed = guaranteed
			t.cfg.Dir.Wakeup.Notify()
		}

		t.mu.Lock()
		phase := t.state.phase
		deadline := t.state.nextDeadline()
		t.mu.Unlock()
		alarm = t.publishAlarm(alarm, phase)

		timer.Stop()
		if !deadline.IsZero() {
			timer.Reset(time.Until(deadline))
		}
		select {
		case <-changed:
		case <-t.wake:
		case <-timer.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// ErrUnconfirmed marks the error of a change that is safe in this site's journal, but was not confirmed.
var ErrUnconfirmed = errors.New("no other site has confirmed it")

func unconfirmed(why error) error {
	return fault.New(fault.NotReady, "%w: %w", ErrUnconfirmed, why)
}

// end fails the flushes that are held, and makes later ones fail.
func (t *Tracker) end() {
	t.mu.Lock()
	t.ended = true
	held := t.state.take(func(f pendingFlush) bool { return f.done != nil })
	t.mu.Unlock()
	for _, f := range held {
		f.done(unconfirmed(writer.ErrClosed))
	}
}

// Hold wraps the callback of a flush. Once the flush is safe here, the wrapper calls done when another site has
// confirmed it, or with an error if ctx ends first.
func (t *Tracker) Hold(ctx context.Context, done func(error)) func(error) {
	if !t.Enabled() {
		return done
	}
	return func(err error) {
		if err != nil {
			done(err)
			return
		}
		// Only one of the context's end and the confirmation calls done.
		stop := context.AfterFunc(ctx, func() { done(unconfirmed(ctx.Err())) })
		t.enqueue(func(err error) {
			if stop() {
				done(err)
			}
		})
	}
}

// enqueue calls done once another site has confirmed all entries that are durable here now, or once flushes no longer
// wait for that site. done gets an error if the directory closes first.
func (t *Tracker) enqueue(done func(error)) {
	position := t.cfg.Applier.Marks().Safe.Position
	t.mu.Lock()
	held := t.state.add(pendingFlush{position: position, at: time.Now(), done: done})
	first := len(t.state.pending) == 1
	ended := t.ended
	t.mu.Unlock()
	switch {
	case !held:
		done(nil)
	case ended:
		// Run has already returned, so nothing would complete the flush. Fail it now.
		t.end()
	case first: // Run has to set its timer
		wait.Wake(t.wake)
	}
}

// Await returns when everything that is safe here now is confirmed, or no longer needs to be.
func (t *Tracker) Await(ctx context.Context) error {
	done := make(chan error, 1)
	safeHere := t.Hold(ctx, func(err error) { done <- err })
	safeHere(nil)
	return <-done
}

// Applied caches the mark at the end of an applied message, so that a follower's confirmation of that mark can be
// validated without reading the journal. It must be called before [writer.Writer.Applied], because until then the
// writer knows the mark.
func (t *Tracker) Applied(m events.JournalMessage) {
	if !t.Enabled() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.marks) >= marksMax {
		t.marks = slices.Delete(t.marks, 0, marksMax/2)
	}
	t.marks = append(t.marks, m.Ends())
}

// Confirm handles a follower's report of how far its journal is safe, and completes the flushes that this covers.
func (t *Tracker) Confirm(ctx context.Context, c api.Confirmation) (api.Nothing, error) {
	if err := t.cfg.Dir.Service.Followers.Admit(t.cfg.Dir.Name.Pool, c.Site); err != nil {
		return api.Nothing{}, err
	}
	if err := t.cfg.Dir.Service.Followers.CheckSender(ctx, t.cfg.Dir.Name.Pool, c.Site); err != nil {
		return api.Nothing{}, err
	}
	known := func(f events.PositionCommitted) bool { return f.Client == c.Follower && f.Site == c.Site }
	if !slices.ContainsFunc(t.candidates(), known) {
		return api.Nothing{}, fault.New(fault.Denied, "%.64q is not a replica at another site", c.Follower)
	}
	if c.Unfit == "" {
		if err := t.checkMark(ctx, c.Safe); err != nil {
			return api.Nothing{}, err
		}
	}

	t.update(func(now time.Time) []pendingFlush {
		t.unfit[c.Follower] = c.Unfit
		if c.Unfit != "" || c.Safe.Position <= t.state.confirmed {
			return nil
		}
		t.confirmedBy = c.Follower
		t.marks = slices.DeleteFunc(t.marks, func(m events.Mark) bool { return m.Position < c.Safe.Position })
		return t.state.confirm(c.Safe.Position, now)
	})
	return api.Nothing{}, nil
}

// checkMark returns an error unless a mark belongs to this journal's history, or is already confirmed.
func (t *Tracker) checkMark(ctx context.Context, mark events.Mark) error {
	end := t.cfg.Applier.Marks().Logged
	known := mark.Same(end) || (t.Enabled() && t.cfg.Unapplied(mark))
	t.mu.Lock()
	known = known || mark.Position <= t.state.confirmed || slices.ContainsFunc(t.marks, mark.Same)
	t.mu.Unlock()
	switch {
	case known:
		return nil
	case mark.Position >= end.Position:
		return fault.New(fault.Usage, "%v is not in the journal: %w", mark.Position, applier.ErrDiverged)
	}
	_, err := applier.Find(ctx, t.cfg.Journal, mark) // an older mark, which only the log has
	return err
}

// candidates returns the followers of the journal that would survive the loss of this site.
func (t *Tracker) candidates() []events.PositionCommitted {
	dir, followers := t.cfg.Dir, t.cfg.Dir.Service.Followers
	return slices.DeleteFunc(followers.Others(dir.ID), func(f events.PositionCommitted) bool {
		peer, ok := followers.Peers.Find(dir.Name.Pool, f.Site)
		atOtherSite := ok && !peer.SameSite && f.Site != dir.Service.Node.Site.UUID
		return !atOtherSite || f.State == events.ClientRemoved
	})
}

// Guaranteed returns the position for [events.HeadAdvanced.Confirmed]. A non-zero position promises the only replica
// that, once it has reached that position, it has every flush that was answered to a client. The result is zero unless
// flushes wait for that replica even while it is away. It is also zero if the pool has several peers, because one
// replica cannot tell which flushes another has confirmed, and another peer may begin to follow at any time.
func (t *Tracker) Guaranteed() events.Position {
	if !t.Enabled() {
		return 0
	}
	replicas := t.candidates()
	peers := t.cfg.Dir.Service.Followers.Peers.Mirroring(t.cfg.Dir.Name.Pool)
	peers = slices.DeleteFunc(peers, func(p events.PeerAdded) bool { return p.SameSite })
	t.mu.Lock()
	defer t.mu.Unlock()
	onlyOneConfirms := len(peers) == 1 && len(replicas) == 1 && replicas[0].Client == t.confirmedBy
	if !onlyOneConfirms || !t.state.losesNoFlush() {
		return 0
	}
	return t.state.confirmed
}

// Needs reports whether flushes would wait forever if the journal disconnected a follower.
func (t *Tracker) Needs(f events.PositionCommitted) bool {
	if set, _ := t.cfg.Setting(); set.Synchronous != events.AwayWait {
		return false
	}
	t.mu.Lock()
	// While the directory is in sync, only the follower that confirms is needed. Otherwise any candidate may be.
	needed := !t.state.failedOver && (t.state.phase != inSync || t.confirmedBy == f.Client)
	t.mu.Unlock()
	isFollower := func(c events.PositionCommitted) bool { return c.Client == f.Client }
	return needed && slices.ContainsFunc(t.candidates(), isFollower)
}

// restoreAlarm looks for an active alarm that an earlier owner raised because no other site confirmed flushes. It
// continues in the phase of that alarm, and returns the alarm, or "" if there is none. A directory that had already
// stopped waiting for the other site (degraded) thus does not make its clients wait again.
func (t *Tracker) restoreAlarm(ctx context.Context) events.Lifecycle {
	for _, p := range []phase{waiting, degraded} {
		since, active := alarmedSince(ctx, t.cfg.Dir, t.cfg.Setting, p.alarm())
		if !active {
			continue
		}
		afterFailOver := p == degraded && failedOver(t.cfg.Store.Tags())
		t.update(func(now time.Time) []pendingFlush {
			if afterFailOver {
				return t.state.failOver(since, now)
			}
			return t.state.restore(p, since, now)
		})
		return p.alarm()
	}
	return ""
}

// alarmedSince reports whether a directory has the given alarm active, and when it was raised. If that time cannot be
// read, it returns the current time. A directory that has no journal settings of its own (set.At is zero) was never
// synchronous, so the stream LIFECYCLE is not read for it.
func alarmedSince(ctx context.Context, dir *host.Directory, setting Setting, alarm events.Lifecycle) (since time.Time, active bool) {
	if set, _ := setting(); set.At == 0 || !dir.Ongoing(ctx, "", alarm) {
		return time.Time{}, false
	}
	event := events.LifecycleNoted{Directory: dir.ID, What: alarm}
	if m, err := dir.Service.Bus.Last(ctx, events.StreamLifecycle, event.Subject()); err == nil {
		fact, _ := events.Unmarshal(m.Data)
		if noted, ok := fact.(*events.LifecycleNoted); ok {
			return noted.At.Time(), true
		}
	}
	return time.Now(), true
}

// EndAlarms ends the active alarms of a demoted directory, which has no flushes to hold.
func EndAlarms(ctx context.Context, dir *host.Directory, setting Setting) {
	for _, p := range []phase{waiting, degraded} {
		if _, active := alarmedSince(ctx, dir, setting, p.alarm()); active {
			end, _ := p.alarm().EndedBy()
			dir.Emit(end, "it is no longer primary here")
		}
	}
}

// publishAlarm publishes the change of alarms when synchronous mirroring is in the phase p. The parameter raised is the
// alarm that is active so far, or empty. If p needs a different alarm or none, publishAlarm ends the old alarm and
// raises the new one. It returns the alarm that is now active, or "".
func (t *Tracker) publishAlarm(raised events.Lifecycle, p phase) events.Lifecycle {
	alarm := p.alarm()
	dir := t.cfg.Dir
	mark := t.cfg.Applier.Marks().Logged
	if alarm == raised {
		return alarm
	}
	if end, active := raised.EndedBy(); active {
		detail := "it is " + string(p.shown())
		if p == asynchronous {
			detail = "it is no longer set to be synchronous"
		}
		dir.Log.Info("synchronous mirroring has changed", "detail", detail)
		dir.EmitAt("", end, mark, detail)
	}
	if alarm != "" {
		why := t.Explain()
		dir.Log.Error("no other site confirms flushes", "state", string(p.shown()), "detail", why)
		dir.EmitAt("", alarm, mark, why)
	}
	return alarm
}

// Describe returns the state for the directory's status, or nil if the directory is not synchronous.
func (t *Tracker) Describe() *api.Synchrony {
	if !t.Enabled() {
		return nil
	}
	t.mu.Lock()
	state, confirmedBy := t.state, t.confirmedBy
	t.mu.Unlock()
	if state.phase == asynchronous {
		return nil
	}
	out := &api.Synchrony{
		State:     state.phase.shown(),
		WhenAway:  state.whenAway,
		Since:     events.InstantOf(state.since),
		Starting:  state.phase == starting,
		Confirmed: state.confirmed,
		By:        confirmedBy,
	}
	if state.phase != inSync {
		out.Why = t.Explain()
	}
	return out
}

// Explain describes, for each replica at another site, why it does not confirm.
func (t *Tracker) Explain() string {
	dir := t.cfg.Dir
	now := time.Now()
	if !dir.Service.Followers.Peers.Enabled(dir.Name.Pool) {
		return "mirroring of the pool is off"
	}
	var all []string
	for _, f := range t.candidates() {
		inContact := now.Sub(t.cfg.LastSeen(f.Client, now)) < t.cfg.AwayTimeout-time.Second/2
		t.mu.Lock()
		// The map has an entry for each follower that has ever sent a confirmation.
		unfit, confirms := t.unfit[f.Client]
		t.mu.Unlock()
		all = append(all, "replica "+f.Client+" "+explainFollower(f, inContact, confirms, unfit))
	}
	if all == nil {
		return "no other site follows it: run `" + prose.Words("mirror", "add", dir.Name.String()) + "` at one" // not a command for this site
	}
	return strings.Join(all, "; ")
}

// explainFollower describes why a follower does not confirm. confirms is set if it has ever sent a confirmation.
func explainFollower(f events.PositionCommitted, inContact, confirms bool, unfit api.Unfitness) string {
	switch {
	case f.State == events.ClientDisconnected:
		return "was disconnected, and needs a resync"
	case !inContact:
		return "is not heard"
	case unfit == api.UnfitRelaxed:
		return "has durability relaxed, so nothing is safe there"
	case unfit == api.UnfitQuarantined:
		return "has quarantined an image"
	case unfit == api.UnfitRestoring:
		return "has not applied a restore yet, which it may be unable to follow: end its delay, if it has one"
	case unfit != "", f.Copying && !confirms:
		return "has not ended its first sync or resync"
	case confirms:
		return "is lagging"
	}
	return "has confirmed nothing yet"
}
