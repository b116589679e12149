package journal

import (
	"context"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// recall takes up the alarm that an earlier owner has left, which it returns. So a directory that
// was degraded does not make its clients wait again.
func (s *synchrony) recall(ctx context.Context) events.Lifecycle {
	for _, p := range []phase{waiting, degraded} {
		if since, lasts := alarmedSince(ctx, s.cfg.Dir, s.cfg.Setting, p.alarm()); lasts {
			s.change(func(now time.Time) []debt { return s.debts.recall(p, since, now) })
			return p.alarm()
		}
	}
	return ""
}

// alarmedSince returns when an alarm was raised that lasts. A directory for which nothing was ever set asks nobody.
func alarmedSince(ctx context.Context, dir *host.Directory, setting Setting, alarm events.Lifecycle) (since time.Time, lasts bool) {
	if set, _ := setting(); set.At == 0 || !dir.Lasts(ctx, "", alarm) {
		return time.Time{}, false
	}
	turn := events.LifecycleNoted{Directory: dir.ID, What: alarm}
	if m, err := dir.Service.Bus.Last(ctx, events.StreamLifecycle, turn.Subject()); err == nil {
		fact, _ := events.Unmarshal(m.Data)
		if noted, ok := fact.(*events.LifecycleNoted); ok {
			return noted.At.Time(), true
		}
	}
	return time.Now(), true
}

// endSynchronyAlarms tells listeners that a directory which was demoted has no flushes to worry about.
func endSynchronyAlarms(ctx context.Context, dir *host.Directory, setting Setting) {
	for _, p := range []phase{waiting, degraded} {
		if _, lasts := alarmedSince(ctx, dir, setting, p.alarm()); lasts {
			end, _ := p.alarm().EndedBy()
			dir.Note(end, "it is no longer primary here")
		}
	}
}

// tell ends the alarm that was raised and raises that of a phase, if they differ. It returns the latter.
func (s *synchrony) tell(raised events.Lifecycle, p phase) events.Lifecycle {
	alarm, dir, mark := p.alarm(), s.cfg.Dir, s.cfg.Tail.Marks().Logged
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
		why := s.why()
		dir.Log.Error("no other site confirms flushes", "state", string(p.shown()), "detail", why)
		dir.NoteAt("", alarm, mark, why)
	}
	return alarm
}

// describe returns nil for a directory that is not synchronous.
func (s *synchrony) describe() *api.Synchrony {
	if !s.on() {
		return nil
	}
	s.mu.Lock()
	d, by := s.debts, s.by
	s.mu.Unlock()
	if d.phase == asynchronous {
		return nil
	}
	out := &api.Synchrony{
		State: d.phase.shown(), WhenAway: d.whenAway, Since: events.InstantOf(d.since), Starting: d.phase == starting, Confirmed: d.confirmed, By: by,
	}
	if d.phase != level {
		out.Why = s.why()
	}
	return out
}

// why says of each replica at another site why it does not confirm.
func (s *synchrony) why() string {
	dir, now := s.cfg.Dir, time.Now()
	if !dir.Service.Clients.Peers.Enabled(dir.Name.Pool) {
		return "mirroring of the pool is off"
	}
	var all []string
	for _, f := range s.candidates() {
		heard := now.Sub(s.cfg.LastSeen(f.Client, now)) < s.cfg.AwayTimeout-time.Second/2
		s.mu.Lock()
		unfit, confirms := s.said[f.Client]
		s.mu.Unlock()
		all = append(all, "replica "+f.Client+" "+excuse(f, heard, confirms, unfit))
	}
	if all == nil {
		return "no other site follows it: run `" + hints.Command("mirror", "add", dir.Name.String()) + "` at one"
	}
	return strings.Join(all, "; ")
}

// excuse says why a client does not confirm. confirms: it has answered a head that asked for it.
func excuse(f events.PositionCommitted, heard, confirms bool, unfit api.Unfitness) string {
	switch {
	case f.State == events.ClientDisconnected:
		return "was disconnected, and needs a resync"
	case !heard:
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
