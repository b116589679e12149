package follow

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// blockage is a problem that only an operator can resolve, and the events that were published about it.
type blockage struct {
	split     *api.Split // how the histories have diverged; nil if they have not
	splitAt   time.Time  // when that was last observed
	published State      // the state of the last published event
	splitFrom string     // the site that the last split brain event named
	loaded    bool       // the events of an earlier process were looked up
}

// AttemptFailed enters the state that err implies, and returns how long to wait: delay, or longer if only an operator
// can help. It publishes such a problem once, not at each attempt.
func (st *Status) AttemptFailed(ctx context.Context, err error, delay time.Duration) time.Duration {
	state, event, isStuck := NeedsOperator(err)
	st.CountFailure(err)
	if errors.Is(err, ErrMirroringOff) {
		st.Enter(Stopped, err)
		return delay
	}
	if !isStuck {
		if len(st.dir.Peers()) == 0 {
			st.Resolved(ctx, "") // without peers there is no split brain
		}
		st.Enter(Errored, err)
		st.dir.Log.Warn("not following", "error", err)
		return delay
	}
	if st.setBlocked(state, err) {
		st.dir.Log.Error("not following", "state", state, "error", err)
		st.dir.NoteWith(st.eventSubject(event), event, err.Error())
	}
	st.Enter(state, err)
	return st.dir.Timeouts.StuckBackoff
}

// NeedsOperator reports whether only an operator can resolve err, and if so its state and lifecycle event.
func NeedsOperator(err error) (State, events.Lifecycle, bool) {
	switch {
	case errors.Is(err, applier.ErrDiverged), fault.CodeOf(err) == fault.SplitBrain:
		return SplitBrain, events.Diverged, true
	case errors.Is(err, applier.ErrTrimmed), errors.Is(err, ErrOtherDirectory):
		return Disconnected, events.Disconnected, true
	}
	return "", "", false
}

// setBlocked records why this copy cannot continue, and reports whether the state is new.
func (st *Status) setBlocked(state State, err error) (changed bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	changed = st.blockage.published != state
	st.blockage.published, st.blockage.split, st.blockage.splitAt = state, nil, time.Now()
	var split *SplitError
	if errors.As(err, &split) {
		st.blockage.split = split.Split
	}
	return changed
}

// eventSubject returns the client or site that an event about a blockage concerns.
func (st *Status) eventSubject(event events.Lifecycle) string {
	if event == events.Disconnected {
		return st.dir.Service.Clients.Self()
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

// Resolved clears a split brain or disconnection, because the source is followed or there is none. It publishes the
// recovery, even if an earlier process published the problem.
func (st *Status) Resolved(ctx context.Context, site string) {
	st.mu.Lock()
	published, from, loaded := st.blockage.published, st.blockage.splitFrom, st.blockage.loaded
	st.blockage.published, st.blockage.split, st.blockage.loaded = "", nil, true
	st.mu.Unlock()
	self := st.dir.Service.Clients.Self()
	if !loaded && published == "" {
		from = site
	}
	if published == SplitBrain || !loaded && st.dir.Lasts(ctx, from, events.Diverged) {
		st.dir.NoteWith(from, events.Reunited, "")
	}
	if published == Disconnected || !loaded && st.dir.Lasts(ctx, self, events.Disconnected) {
		st.dir.NoteWith(self, events.Reconnected, "")
	}
}
