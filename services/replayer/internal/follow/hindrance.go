package follow

import (
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// explainInterval is how often a replica tells its primary of a hindrance.
const explainInterval = 3 * time.Second

// hindrance returns why a replica with the status s does not follow or keep up, or nil.
func (st *Status) hindrance(s api.Status) *api.Hindrance {
	settings := st.dir.Settings()
	src := st.Primary.snapshot().source
	isGone := s.Ended != nil || s.Ending || settings.Removed
	if isGone || s.Absent {
		return nil
	}

	cause := errors.Join(st.Err(), st.Shortage())
	h := &api.Hindrance{Kind: stoppedBy(s, settings.Paused, cause)}
	switch {
	case h.Kind != "": // the replica does not follow at all; the other cases only slow it down
	case s.State != string(Replaying) || src == nil:
		return nil
	case src.rate.holdsBack():
		h.Kind = api.HindranceLimited
		h.Bandwidth = settings.SyncRate
	case st.feedThrottled():
		h.Kind = api.HindranceCapped
		h.Source = src.Site
		h.Bandwidth = st.dir.Service.Followers.Peers.Bandwidths()[src.SiteID]
	case settings.Delay > 0 && s.Lag.Entries > 0 && s.Lag.Seconds <= st.dir.lagAllowed().Seconds():
		h.Kind = api.HindranceDelayed
	default:
		return nil
	}
	// If there is a copy that a fail-over could promote, report its lag.
	if s.Contents != nil && !s.Unpromotable {
		h.Promotable = &s.Lag
	}
	return h
}

// stoppedBy returns what keeps a replica with the status s and the last error err from applying its primary's journal,
// or "" if nothing does. Of several causes, it returns the one that an operator must remove first. An unreachable
// source does not count, because hindrances are reported to the primary, and that report could not be delivered.
func stoppedBy(s api.Status, paused bool, err error) api.HindranceKind {
	switch {
	case paused:
		return api.HindrancePaused
	case s.Split != nil:
		return api.HindranceDiverged
	case s.Retention != nil && s.Retention.Full != "":
		return api.HindranceRetentionFull
	case s.FullDisk != "":
		return api.HindranceDiskFull
	// An error from another site is a SiteError. Without one, it is this site that lacks a quorum.
	case errors.Is(err, bus.ErrNoQuorum) && len(siteErrors(err)) == 0:
		return api.HindranceNoQuorum
	case s.Outage != nil:
		return ""
	case s.State == string(Disconnected):
		return api.HindranceDisconnected
	case s.Place > 0: // its place in the site's queue of first syncs and resyncs
		return api.HindranceQueued
	case errors.Is(err, ErrMirroringOff):
		return api.HindranceMirroringOff
	case s.Error != "" && !errors.Is(err, ErrReconnect):
		return api.HindranceError
	case s.State == string(Resyncing):
		return api.HindranceResync
	}
	return ""
}

// Explain calls tell periodically while the replica has a hindrance or is crowded, and once more when that has ended, until ctx ends.
func (st *Status) Explain(ctx context.Context, tell func(api.Explanation)) {
	hindered := false
	poller := st.dir.Wakeup.Poller()
	for poller.Next(ctx, explainInterval, !hindered && st.idle()) {
		s := st.Describe()
		hasWeek := slices.ContainsFunc(s.Schedules, func(one api.Schedule) bool { return one.Name == api.GuestWeek })
		e := api.Explanation{History: s.History, Hindrance: s.Hindrance, Crowded: hasWeek && st.dir.Service.Space.SpareBackground() == 0}
		was := hindered
		if hindered = e.Hindrance != nil || e.Crowded; hindered || was {
			tell(e)
		}
	}
}
