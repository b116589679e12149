package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// State is the current activity of a followed directory.
type State string

// The states of a followed directory, as `tidemark mirror status` shows them.
const (
	Stopped      State = "stopped" // searching for a source, or stopped on request
	Syncing      State = "syncing"
	Resyncing    State = "resync" // filling, or waiting to fill, a staging copy that replaces this one
	Replaying    State = api.Replaying
	Errored      State = "error"
	SplitBrain   State = "split_brain"
	Disconnected State = "disconnected" // the source no longer has or retains the messages that this copy needs
)

// transitions lists the permitted successors of each state.
var transitions = map[State][]State{
	Stopped:      {Syncing, Resyncing, Replaying, Errored, SplitBrain, Disconnected},
	Syncing:      {Replaying, Errored, Stopped, SplitBrain, Disconnected},
	Resyncing:    {Stopped, Errored},
	Replaying:    {Stopped, Errored, SplitBrain, Disconnected},
	Errored:      {Stopped},
	SplitBrain:   {Stopped},
	Disconnected: {Stopped},
}

// transition returns to, or from and an error if the change is not permitted.
func transition(from, to State) (State, error) {
	for _, allowed := range transitions[from] {
		if allowed == to {
			return to, nil
		}
	}
	return from, fmt.Errorf("a followed directory cannot go from %s to %s", from, to)
}

// retryGrace is how long the status still shows the failed state during a retry, so that it does not flap.
const retryGrace = 3 * time.Second

// retry is an attempt to follow after a failure; zero while none is under way.
type retry struct {
	after State
	began time.Time
}

// shown returns the state that status shows in place of the actual one.
func (r retry) shown(actual State, now time.Time) State {
	if now.Sub(r.began) < retryGrace {
		return r.after
	}
	return actual
}

// blockage is a problem that only an operator can resolve, and the events that were published about it.
type blockage struct {
	split     *api.Split // how the histories have diverged; nil if they have not
	splitAt   time.Time  // when that was last observed
	published State      // the state of the last published event
	splitFrom string     // the site that the last split brain event named
	loaded    bool       // the events of an earlier process were looked up
}

// AttemptFailed counts a failed attempt to follow, enters the state that err implies, and returns how long to wait
// before the next attempt. Normally that is delay. It is longer if no peer has had the directory for a while, or if
// only an operator can resolve err. For a problem that needs an operator, an event is published once, not at each
// attempt.
func (st *Status) AttemptFailed(ctx context.Context, err error, delay time.Duration) time.Duration {
	state, event, isStuck := NeedsOperator(err)
	st.CountFailure(err)
	if absenceDelay := st.AbsenceDelay(err); absenceDelay > 0 { // an earlier attempt has logged the absence
		st.Enter(Errored, err)
		return max(delay, absenceDelay)
	}
	if errors.Is(err, ErrMirroringOff) {
		st.Enter(Stopped, err)
		return delay
	}
	if !isStuck {
		if len(st.dir.Peers()) == 0 {
			st.ClearBlockage(ctx, "") // without peers there is no split brain
		}
		if last := st.Err(); last == nil || last.Error() != err.Error() { // an outage is logged once, not at each attempt
			st.dir.Log.Warn("not following", "error", err)
		}
		st.Enter(Errored, err)
		return delay
	}
	if st.recordBlockage(state, err) {
		st.dir.Log.Error("not following", "state", state, "error", err)
		st.dir.EmitAbout(st.eventSubject(event), event, err.Error())
	}
	st.Enter(state, err)
	return st.dir.Timeouts.StuckBackoff
}

// NeedsOperator reports whether only an operator can resolve err, and if so its state and lifecycle event. It omits
// [ErrDisconnected], which a replica handles separately, because an automatic resync may resolve it.
func NeedsOperator(err error) (State, events.Lifecycle, bool) {
	switch {
	case errors.Is(err, applier.ErrDiverged), fault.CodeOf(err) == fault.SplitBrain:
		return SplitBrain, events.Diverged, true
	case errors.Is(err, applier.ErrTrimmed), errors.Is(err, ErrOtherDirectory):
		return Disconnected, events.Disconnected, true
	}
	return "", "", false
}

// recordBlockage remembers that the replica is blocked in state (split brain or disconnected), with the details of a
// split brain if err has any. It reports whether this blockage is new, in which case the caller publishes an event. It
// does not change the replica's state: the caller does that with [Status.Enter].
func (st *Status) recordBlockage(state State, err error) (changed bool) {
	if own := st.Copy(); own != nil && state == SplitBrain {
		tag := own.Store.Tag()
		replacedHere := tag != nil && tag.Site == st.dir.Service.Node.Site.UUID && tag.Note().ReplacedBy != ""
		if replacedHere {
			// This site is a replaced primary. A fail-back leaves it in a split brain between its demotion and its
			// resync. That is expected, so the empty state suppresses the event.
			state = ""
		}
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	changed = st.blockage.published != state && state != ""
	st.blockage.published = state
	st.blockage.split = nil
	st.blockage.splitAt = time.Now()
	if split, ok := errors.AsType[*SplitError](err); ok {
		st.blockage.split = split.Split
	}
	return changed
}

// eventSubject returns the name that a lifecycle event is about: this follower for a disconnection, and the other site
// for a split brain. It remembers that site, so that the event about the recovery names the same site.
func (st *Status) eventSubject(event events.Lifecycle) string {
	if event == events.Disconnected {
		return st.dir.Service.Followers.Self()
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.blockage.split != nil {
		st.blockage.splitFrom = st.blockage.split.Peer
	} else {
		st.blockage.splitFrom = cmp.Or(st.Primary.snapshot().lastSite, st.blockage.splitFrom)
	}
	return st.blockage.splitFrom
}

// ClearBlockage ends a split brain or a disconnection, and publishes an event about the recovery. site is the site that
// the replica now follows, or is empty if no peers are left. The recovery is published even if it was an earlier
// process that published the problem.
func (st *Status) ClearBlockage(ctx context.Context, site string) {
	st.mu.Lock()
	published := st.blockage.published
	from := st.blockage.splitFrom
	loaded := st.blockage.loaded
	st.blockage.published = ""
	st.blockage.split = nil
	st.blockage.loaded = true
	st.mu.Unlock()

	// At the first call, the lifecycle events show whether an earlier process has published a problem.
	self := st.dir.Service.Followers.Self()
	if !loaded && published == "" {
		from = site
	}
	if published == SplitBrain || (!loaded && st.dir.Ongoing(ctx, from, events.Diverged)) {
		st.dir.EmitAbout(from, events.Reunited, "")
	}
	if published == Disconnected || (!loaded && st.dir.Ongoing(ctx, self, events.Disconnected)) {
		st.dir.EmitAbout(self, events.Reconnected, "")
	}
}

// failedAttemptsMax is how many attempts in a row must fail before the directory counts as failed: about ten seconds.
const failedAttemptsMax = 10

// failureCounts counts the failures and recoveries of a directory since this node acquired it. A failure counts once,
// not at each attempt.
type failureCounts struct {
	failures, recoveries uint64
	tries                int // consecutive failed attempts
	failing              bool
}

// failed records a failed attempt. A source that is busy or not ready is not a failure, and neither is disabled
// mirroring. An error that needs an operator is a failure at once, and any other after failedAttemptsMax attempts.
func (c *failureCounts) failed(err error) {
	code := fault.CodeOf(err)
	_, _, permanent := NeedsOperator(err)
	permanent = permanent || errors.Is(err, ErrDisconnected)
	transient := !permanent && (code == fault.Busy || code == fault.NotReady)
	if c.failing || transient || errors.Is(err, ErrMirroringOff) {
		return
	}
	c.tries++
	if permanent || c.tries >= failedAttemptsMax {
		c.failing = true
		c.failures++
	}
}

// succeeded records that the directory is replaying.
func (c *failureCounts) succeeded() {
	if c.failing {
		c.recoveries++
	}
	c.tries = 0
	c.failing = false
}
