package policy

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/remote"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// After a host has missed its primary, the pause between two checks doubles from endPollMin to endPollMax. After a start
// it begins at endPollFirst.
const (
	endPollMin   = time.Second
	endPollFirst = 30 * time.Second
	endPollMax   = 5 * time.Minute
)

// endWatcher ends the replicas whose primaries have removed their directories; see [state.State.DecideEnd].
type endWatcher struct {
	stateLog *statelog.Log
	bus      *bus.Bus
	remote   *remote.Client
	log      *slog.Logger
	due      chan struct{}
}

// observe schedules a check when a host misses its primary.
func (w *endWatcher) observe(fact events.Fact) {
	if f, ok := fact.(*events.DirectoryMeasured); ok && (f.Ending || f.Unheard) {
		wait.Wake(w.due)
	}
}

// run periodically looks for replicas whose primaries have removed their directories, in all pools, until ctx ends. The
// pause between two checks doubles up to a limit, and starts again at its minimum when a host reports that it misses
// its primary. The [treeFollower] makes the same check whenever it has listed a pool's peers.
func (w *endWatcher) run(ctx context.Context) {
	for delay := endPollFirst; ; {
		select {
		case <-ctx.Done():
			return
		case <-w.due:
			delay = endPollMin
		case <-time.After(delay):
			delay = min(2*delay, endPollMax)
		}
		for _, pool := range statelog.Get(w.stateLog, (*state.State).PoolsWithReplicas) {
			listings := w.remote.ListPool(ctx, pool, false)
			if err := w.check(ctx, pool, listings, state.OffersOf(pool, listings)); err != nil && ctx.Err() == nil {
				w.log.Warn("the replica of a removed directory is not ended or renamed yet; retrying", "pool", pool, "error", err)
			}
		}
		wait.Sleep(ctx, endPollMin) // many hosts may report at once, and one further check should serve them all
	}
}

// check finds the replicas of a pool that have no primary at any peer, and asks the peers whether those directories
// were removed. For each removed directory, it publishes the steps that are due. listings are the peers' lists of
// directories, and offers has the same directories grouped by name.
func (w *endWatcher) check(ctx context.Context, pool string, listings []*state.Listing, offers []state.Offer) (err error) {
	orphans := statelog.Get(w.stateLog, func(st *state.State) []state.Orphan { return st.Orphans(pool, offers) })
	w.askPeers(ctx, orphans, listings, false)
	w.askPeers(ctx, orphans, listings, true)
	for _, o := range orphans {
		if o.End != nil {
			err = errors.Join(err, w.settle(ctx, o, listings))
		}
	}
	return err
}

// askPeers asks each peer that answered its listing whether the orphans' directories were removed by their primaries.
// It stores the site and time of each reported removal in that orphan's field End, unless End is already set.
//
// With revived, a removal counts even if the peer has a copy of the directory again, as it does seconds later if it
// mirrors a former primary's copy. Such a record may be old, so it is asked for only if the host has just heard of a removal.
func (w *endWatcher) askPeers(ctx context.Context, orphans []state.Orphan, listings []*state.Listing, revived bool) {
	for _, l := range listings {
		var unknown []string // the histories whose end is not known yet
		for _, o := range orphans {
			if o.End == nil && (o.Ending || !revived) {
				unknown = append(unknown, o.History)
			}
		}
		if l.Err != nil || len(unknown) == 0 {
			continue
		}
		removed, _ := w.remote.RemovedAt(ctx, l.Peer, revived, unknown...) // after an error, the next check asks again
		for i, o := range orphans {
			if end := remote.EndIn(removed, o.Offer.Name, o.History); end != nil && o.End == nil {
				orphans[i].End = end
				orphans[i].EndMayBeOld = revived
			}
		}
	}
}

// settle publishes all steps that are due for a replica whose directory was removed at its primary; see
// [state.State.DecideEnd]. It first collects what the decision needs: the tags of any peer that is a primary of the
// directory, and the status of the local copy. Each step is a single fact, so if this node dies, another node's policy
// service can take the next step.
func (w *endWatcher) settle(ctx context.Context, o state.Orphan, listings []*state.Listing) error {
	primaries := o.Primaries()
	for _, c := range primaries {
		if tags, err := w.remote.ClaimsOf(ctx, c); err == nil { // after an error, the next check asks again
			o.Claims = append(o.Claims, tags)
		}
	}
	needsStatus := !o.End.Kept || len(primaries) > 0
	isHosted := func(st *state.State) bool { return st.Directories[o.ID] != nil && st.OwnerIsSettled(o.ID) }
	if needsStatus && statelog.Get(w.stateLog, isHosted) {
		// This makes a single attempt. If it fails, the copy does not count as empty, so the replica is not removed.
		o.Host, _ = w.remote.HostStatus(ctx, w.bus.Conn(), o.ID, 0)
	}

	for {
		var step events.Fact
		_, err := w.stateLog.Commit(ctx, events.StreamDirectories, func(st *state.State) (_ events.Fact, err error) {
			step, err = st.DecideEnd(o, listings, statelog.Now())
			return step, err
		})
		if step == nil || err != nil {
			return err
		}
		w.log.Info("the replica of a removed directory has changed",
			"directory", o.Offer.Name.String(), "removed_by", o.End.Site, "fact", step.Kind())
	}
}
