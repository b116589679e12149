package syncmirror

import (
	"context"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// restoreAlarm resumes and returns the alarm that an earlier owner has left, so that a degraded directory does not make
// its clients wait again.
func (t *Tracker) restoreAlarm(ctx context.Context) events.Lifecycle {
	for _, p := range []phase{waiting, degraded} {
		if since, lasts := alarmedSince(ctx, t.cfg.Dir, t.cfg.Setting, p.alarm()); lasts {
			t.update(func(now time.Time) []pendingFlush { return t.state.restore(p, since, now) })
			return p.alarm()
		}
	}
	return ""
}

// alarmedSince returns when an alarm was raised, if it is active. It sends no request for a directory that never had
// settings of its own.
func alarmedSince(ctx context.Context, dir *host.Directory, setting Setting, alarm events.Lifecycle) (since time.Time, active bool) {
	if set, _ := setting(); set.At == 0 || !dir.Lasts(ctx, "", alarm) {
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
		if _, lasts := alarmedSince(ctx, dir, setting, p.alarm()); lasts {
			end, _ := p.alarm().EndedBy()
			dir.Note(end, "it is no longer primary here")
		}
	}
}

// publishAlarm ends the raised alarm and raises that of phase p, if they differ. It returns the latter.
func (t *Tracker) publishAlarm(raised events.Lifecycle, p phase) events.Lifecycle {
	alarm, dir, mark := p.alarm(), t.cfg.Dir, t.cfg.Tail.Marks().Logged
	if alarm == raised {
		return alarm
	}
	if end, lasts := raised.EndedBy(); lasts {
		detail := "it is " + string(p.shown())
		if p == asynchronous {
			detail = "it is no longer set to be synchronous"
		}
		dir.Log.Info("synchronous mirroring has changed", "detail", detail)
		dir.NoteAt("", end, mark, detail)
	}
	if alarm != "" {
		why := t.Explain()
		dir.Log.Error("no other site confirms flushes", "state", string(p.shown()), "detail", why)
		dir.NoteAt("", alarm, mark, why)
	}
	return alarm
}

// Describe returns the state for the directory's status, or nil if the directory is not synchronous.
func (t *Tracker) Describe() *api.Synchrony {
	if !t.Enabled() {
		return nil
	}
	t.mu.Lock()
	d, by := t.state, t.confirmedBy
	t.mu.Unlock()
	if d.phase == asynchronous {
		return nil
	}
	out := &api.Synchrony{
		State: d.phase.shown(), WhenAway: d.whenAway, Since: events.InstantOf(d.since), Starting: d.phase == starting, Confirmed: d.confirmed, By: by,
	}
	if d.phase != inSync {
		out.Why = t.Explain()
	}
	return out
}

// Explain describes why each replica at another site does not confirm.
func (t *Tracker) Explain() string {
	dir, now := t.cfg.Dir, time.Now()
	if !dir.Service.Clients.Peers.Enabled(dir.Name.Pool) {
		return "mirroring of the pool is off"
	}
	var all []string
	for _, f := range t.candidates() {
		inContact := now.Sub(t.cfg.LastSeen(f.Client, now)) < t.cfg.AwayTimeout-time.Second/2
		t.mu.Lock()
		unfit, confirms := t.unfit[f.Client]
		t.mu.Unlock()
		all = append(all, "replica "+f.Client+" "+explainClient(f, inContact, confirms, unfit))
	}
	if all == nil {
		return "no other site follows it: run `" + hints.Command("mirror", "add", dir.Name.String()) + "` at one"
	}
	return strings.Join(all, "; ")
}

// explainClient describes why a client does not confirm. confirms is set if it has ever sent a confirmation.
func explainClient(f events.PositionCommitted, inContact, confirms bool, unfit api.Unfitness) string {
	switch {
	case f.State == events.ClientDisconnected:
		return "was disconnected, and needs a resync"
	case !inContact:
		return "is not heard"
	case unfit == api.UnfitRelaxed:
		return "has durability relaxed, so nothing is safe there"
	case unfit == api.UnfitAside:
		return "has set an image aside"
	case unfit == api.UnfitRestoring:
		return "has not applied a restore yet, which it may be unable to follow: end its delay, if it has one"
	case unfit != "", f.Copying && !confirms:
		return "has not ended its first sync or resync"
	case confirms:
		return "is behind"
	case f.Reads == 0:
		return "runs the first release, which cannot confirm: update it"
	}
	return "has confirmed nothing yet: if that lasts, update it"
}
