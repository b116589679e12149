package replayer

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

// impasse is what only an operator can help with, and what listeners know of it.
type impasse struct {
	split     *api.Split // how this copy's history and its source's have parted; nil: they have not
	splitAt   time.Time  // when that was seen last
	noted     State      // the state that listeners were told of last
	splitFrom string     // the site that they were told last of a split brain with
	recalled  bool       // it was looked up what an earlier process told them
}

// classify enters the state that an error means, and returns how long to wait. What only an
// operator can help with is told once, not at each try.
func (st *standing) classify(ctx context.Context, err error, wait time.Duration) time.Duration {
	state, turn, isStuck := stuck(err)
	st.failed(err)
	if errors.Is(err, errSwitchedOff) {
		st.enter(Stopped, err)
		return wait
	}
	if !isStuck {
		if len(st.dir.peers()) == 0 {
			st.resolved(ctx, "") // there is nobody to have parted from
		}
		st.enter(Errored, err)
		st.dir.Log.Warn("not following", "error", err)
		return wait
	}
	if st.parted(state, err) {
		st.dir.Log.Error("not following", "state", state, "error", err)
		st.dir.NoteWith(st.partedFrom(turn), turn, err.Error())
	}
	st.enter(state, err)
	return st.dir.timeouts.StuckBackoff
}

// stuck reports whether an error says that only an operator can help, and with which state.
func stuck(err error) (State, events.Lifecycle, bool) {
	switch {
	case errors.Is(err, applier.ErrDiverged), fault.CodeOf(err) == fault.SplitBrain:
		return SplitBrain, events.Diverged, true
	case errors.Is(err, applier.ErrTrimmed), errors.Is(err, errOtherLife):
		return Disconnected, events.Disconnected, true
	}
	return "", "", false
}

// parted remembers why this copy cannot go on, and reports whether that is new.
func (st *standing) parted(state State, err error) (news bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	news = st.impasse.noted != state
	st.impasse.noted, st.impasse.split, st.impasse.splitAt = state, nil, time.Now()
	var split *splitError
	if errors.As(err, &split) {
		st.impasse.split = split.split
	}
	return news
}

// partedFrom says whom the turn is about that an operator must help with.
func (st *standing) partedFrom(turn events.Lifecycle) string {
	if turn == events.Disconnected {
		return st.dir.Service.Clients.Self()
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.impasse.split != nil {
		st.impasse.splitFrom = st.impasse.split.Peer
	} else {
		st.impasse.splitFrom = cmp.Or(st.hearing.snapshot().lastSite, st.impasse.splitFrom)
	}
	return st.impasse.splitFrom
}

// resolved forgets a split brain: the source is followed, or there is none. Listeners are
// told, also if it was an earlier process that told them of the trouble.
func (st *standing) resolved(ctx context.Context, site string) {
	st.mu.Lock()
	noted, from, recalled := st.impasse.noted, st.impasse.splitFrom, st.impasse.recalled
	st.impasse.noted, st.impasse.split, st.impasse.recalled = "", nil, true
	st.mu.Unlock()
	self := st.dir.Service.Clients.Self()
	if !recalled && noted == "" {
		from = site
	}
	if noted == SplitBrain || !recalled && st.dir.Lasts(ctx, from, events.Diverged) {
		st.dir.NoteWith(from, events.Reunited, "")
	}
	if noted == Disconnected || !recalled && st.dir.Lasts(ctx, self, events.Disconnected) {
		st.dir.NoteWith(self, events.Reconnected, "")
	}
}
