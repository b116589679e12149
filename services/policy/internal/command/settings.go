package command

import (
	"context"
	"errors"
	"reflect"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// journalSet changes the journal settings of a directory. A replica retains them for when it becomes primary.
func (c *Commands) journalSet(ctx context.Context, r api.JournalSetRequest) (api.JournalSettings, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.JournalSettings{}, err
	}
	if err := r.Check(); err != nil {
		return api.JournalSettings{}, err
	}
	var reply api.JournalSettings
	what := "configure the journal of " + name.String()
	_, err = c.stateLog.Change(ctx, what, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		f := events.JournalConfigured(d.Journal)
		f.Directory = d.ID
		f.Pool = name.Pool
		if f.JournalSettings, err = st.Pools[name.Pool].JournalWith(f.JournalSettings, r); err != nil {
			return nil, err
		}
		if f.Synchronous, err = st.Pools[name.Pool].SynchronousWith(d, r); err != nil {
			return nil, err
		}

		changed := !reflect.DeepEqual(f.JournalSettings, d.Journal.JournalSettings)
		if changed {
			f.At = statelog.Now()
		}
		reply = api.JournalSettingsOf(f)
		reply.Role = d.Intent.Role
		if !changed {
			return nil, nil
		}
		return &f, nil
	})
	return reply, err
}

// mirrorResync requests a resync of a replica, which discards whatever the primary does not have. If r.From names a
// site, the replica follows that site's directory of this name from then on. If the replica's host is down, it receives
// the request when it returns.
func (c *Commands) mirrorResync(ctx context.Context, r api.Resync) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	if r.From == "" {
		return c.requestResync(ctx, name, r, "")
	}
	history, err := c.remote.ResolveHistory(ctx, name, r.From)
	if err != nil {
		return api.Directory{}, err
	}
	d, err := c.requestResync(ctx, name, r, history)
	if err == nil {
		return d, nil
	}

	// The request may have failed because the replica has ended, that is, its primary has removed the directory. A copy
	// that was just demoted can end at any moment, and may then be deleted or renamed automatically. In that case, add a
	// new replica of the named site's directory instead.
	hasEnded := c.endedID(name) != "" || c.wasFreed(ctx, name) || c.wasRenamed(name)
	if !hasEnded {
		return d, err
	}
	d, err = c.mirrorAdd(ctx, api.Track{DirectoryName: name, From: r.From})
	if fault.CodeOf(err) == fault.Exists && c.endedID(name) == "" { // a followed tree has added it meanwhile
		return c.requestResync(ctx, name, r, history)
	}
	return d, err
}

// requestResync records the request to resync a replica, and waits briefly until its host has received the request.
// history is the history ID of the directory that the replica is to follow from now on. If history is empty, the
// replica keeps following the same directory.
func (c *Commands) requestResync(ctx context.Context, name events.DirectoryName, r api.Resync, history string) (api.Directory, error) {
	var id events.DirectoryID
	var number uint64
	_, err := c.stateLog.Change(ctx, "resync "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := findResyncable(st, name, r.From)
		if err != nil {
			return nil, err
		}
		id = d.ID
		number = d.Resync.Last + 1
		return &events.ResyncRequested{
			Directory: id, Pool: name.Pool, Number: number, KeepRefused: r.KeepRefused, History: history, At: statelog.Now(),
		}, nil
	})
	if err != nil {
		return api.Directory{}, err
	}
	c.stateLog.Settle(ctx, func(st *state.State) bool { return st.ResyncSettled(id, number, statelog.Now()) })
	return c.describeIfKnown(id, name)
}

// findResyncable finds a directory, and returns an error unless it is a replica that can be resynced now. from is the
// site that the operator has named as the source, or "". It only affects the advice in an error.
func findResyncable(st *state.State, name events.DirectoryName, from string) (*state.Directory, error) {
	d, err := st.FindActive(name)
	if err != nil {
		return nil, err
	}
	p := st.Pools[name.Pool]
	switch {
	case !p.Mirroring:
		return nil, fault.New(fault.NotReady, "the directory %s is not mirrored: mirroring of the pool %q is off", name, name.Pool)
	case d.Intent.Role == events.Master && from != "":
		return nil, fault.New(fault.Busy, "the directory %s is primary here: `%s` demotes it first", name, hints.FollowNamesake(name, from))
	case d.Intent.Role == events.Master:
		return nil, fault.New(fault.Busy,
			"the directory %s is primary here: a resync replaces its content with that of another site, which --keep names (%s)", name, hints.Resync(name, hints.Place{}, "SITE"))
	case d.HasEnded():
		return nil, fault.New(fault.Busy, "site %s has removed the directory %s: `%s` says what you can do with its copy",
			d.Settings.Ended.Site, name, hints.Command("mirror", "status", name.String()))
	case !p.HasAddressablePeer():
		return nil, fault.New(fault.NotReady, "the pool %q has no peer to follow", name.Pool)
	}
	return d, nil
}

// describeIfKnown describes a directory, or returns an error if it was removed meanwhile.
func (c *Commands) describeIfKnown(id events.DirectoryID, name events.DirectoryName) (d api.Directory, err error) {
	c.stateLog.View(func(st *state.State) {
		if st.Directories[id] == nil {
			err = fault.New(fault.Busy, "the directory %s was removed meanwhile", name)
			return
		}
		d = st.Describe(id, statelog.Now())
	})
	return d, err
}

// mirrorSet changes the replication settings of a directory. A primary retains them for when it becomes a replica.
func (c *Commands) mirrorSet(ctx context.Context, r api.MirrorSettings) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	if err := checkSettings(r); err != nil {
		return api.Directory{}, err
	}

	var id events.DirectoryID
	_, err = c.stateLog.Change(ctx, "configure "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		if r.Paused != nil && *r.Paused && d.Intent.Role == events.Master {
			return nil, fault.New(fault.Busy, "the directory %s is primary here: only a replica can be paused", name)
		}
		id = d.ID
		settings := d.Settings.With(r)
		if settings == d.Settings {
			return nil, nil
		}
		return settings.Fact(d, statelog.Now()), nil
	})
	if err != nil {
		return api.Directory{}, err
	}
	return c.describeIfKnown(id, name)
}

func checkSettings(r api.MirrorSettings) error {
	if r == (api.MirrorSettings{DirectoryName: r.DirectoryName}) {
		return fault.New(fault.Usage, "nothing is to be set: give a delay, a target RPO, a limit, or whether it is paused or resyncs by itself")
	}
	durations := map[string]*time.Duration{
		"delay": r.Delay, "target RPO": r.TargetRPO, "time to keep removed images": r.KeepRemoved, "time to retain": r.Retain,
	}
	for what, d := range durations {
		if d != nil && (*d < 0 || *d > api.SettingMax) {
			return fault.New(fault.Usage, "%s %s: it is from 0s to %s", what, *d, api.SettingMax)
		}
	}
	return nil
}

// mirrorPlacement changes how replicas are spread over the site's nodes, and returns the resulting settings.
func (c *Commands) mirrorPlacement(ctx context.Context, r api.PlacementSettings) (api.Placement, error) {
	if err := checkPlacement(r); err != nil {
		return api.Placement{}, err
	}
	_, err := c.stateLog.Change(ctx, "configure the placement of replicas", events.StreamPools, func(st *state.State) (events.Fact, error) {
		next := st.Placement.With(r)
		if next == st.Placement {
			return nil, nil
		}
		return &events.PlacementConfigured{Throttle: next.Throttle, By: next.By, At: statelog.Now()}, nil
	})
	if err != nil {
		return api.Placement{}, err
	}
	syncs, err := c.limitFirstSyncs(ctx, r.FirstSyncs)
	if err != nil {
		return api.Placement{}, err
	}
	p := statelog.Get(c.stateLog, func(st *state.State) state.Placement { return st.Placement })
	return api.Placement{Throttle: max(p.Throttle, 0).Seconds(), By: p.By, FirstSyncs: syncs}, nil
}

// limitFirstSyncs sets the site's limit on concurrent first syncs if wanted is not nil, and returns the limit in force.
// Only the replayer services use the limit, so policy's state does not have it, and it is read from the stream POOLS
// each time.
func (c *Commands) limitFirstSyncs(ctx context.Context, wanted *int) (int, error) {
	limit := events.FirstSyncsDefault
	err := c.bus.ReadFacts(ctx, events.StreamPools, func(seq uint64, fact events.Fact) {
		for _, fact := range events.Expand(seq, fact) {
			if f, ok := fact.(*events.FirstSyncsBounded); ok {
				limit = f.Most
			}
		}
	})
	if err != nil {
		return 0, fault.New(statelog.CodeOf(err), "read how many first syncs there may be at a time: %w", err)
	}
	if wanted == nil || *wanted == limit {
		return limit, nil
	}
	_, err = c.stateLog.Change(ctx, "bound first syncs", events.StreamPools, func(*state.State) (events.Fact, error) {
		return &events.FirstSyncsBounded{Most: *wanted, At: statelog.Now()}, nil
	})
	return *wanted, err
}

func checkPlacement(r api.PlacementSettings) error {
	if r.Throttle != nil && (*r.Throttle < 0 || *r.Throttle > api.SettingMax) {
		return fault.New(fault.Usage, "throttle %s: it is from 0s to %s", *r.Throttle, time.Duration(api.SettingMax))
	}
	if n := r.FirstSyncs; n != nil && (*n < 1 || *n > api.FirstSyncsMax) {
		return fault.New(fault.Usage, "first syncs at a time: %d; it is from 1 to %d", *n, api.FirstSyncsMax)
	}
	if r.By == nil {
		return nil
	}
	switch *r.By {
	case events.BalanceCount, events.BalanceSize, events.BalanceWrites:
		return nil
	}
	return fault.New(fault.Usage, "directories are spread by count, size or writes, not by %q", *r.By)
}

// mirrorDiscard requests that a node delete the copy that it retained when a replica moved away. The request is durable
// before the node gets it, and is not repeated if the node dies or refuses.
func (c *Commands) mirrorDiscard(ctx context.Context, r api.Discard) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	if err := events.CheckName(r.Node); err != nil {
		return api.Directory{}, fault.New(fault.Usage, "node: %w", err)
	}
	operation, err := site.NewID()
	if err != nil {
		return api.Directory{}, err
	}
	var id events.DirectoryID
	what := "discard the copy of " + name.String() + " at node " + r.Node
	_, err = c.stateLog.Change(ctx, what, events.StreamNotifications, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		id = d.ID
		return st.DiscardRequest(id, r.Node, statelog.Now(), operation)
	})
	if err != nil {
		return api.Directory{}, err
	}
	return c.awaitDiscarded(ctx, id, name, r.Node, operation)
}

// awaitDiscarded waits until a node has answered the request to delete its old copy of a directory. operation is the ID
// of that request. It returns the directory's description, or an error if the node refused. If the node's service is
// gone, the notifier refuses on its behalf.
func (c *Commands) awaitDiscarded(ctx context.Context, id events.DirectoryID, name events.DirectoryName,
	node, operation string,
) (api.Directory, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Role)
	defer cancel()
	var refused error
	err := c.stateLog.Await(ctx, func(st *state.State) bool {
		a := st.Assignments[id]
		if a == nil {
			return true
		}
		if a.DiscardFailure != nil && a.DiscardFailure.Assignment.Operation == operation {
			f := a.DiscardFailure
			why, _ := hints.Decode(f.Code, f.Message, f.Diagnosis)
			refused = fault.New(f.Code, "the copy of %s at node %s stays: %s", name, node, why)
		}
		_, pending := a.Owner.Pending[operation]
		return !pending
	})
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return api.Directory{}, fault.New(fault.Timeout, "node %s was asked to delete its copy of %s, and has not answered yet", node, name)
	case err != nil:
		return api.Directory{}, err
	case refused != nil:
		return api.Directory{}, refused
	}
	return c.describeIfKnown(id, name)
}
