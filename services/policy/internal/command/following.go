package command

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// mirrorResync records that this site's copy must discard whatever the primary does not have. If the host is down, it
// receives the request when it returns.
func (c *Commands) mirrorResync(ctx context.Context, r api.Resync) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	history := ""
	if r.From != "" {
		if history, err = c.remote.ResolveHistory(ctx, name, r.From); err != nil {
			return api.Directory{}, err
		}
	}
	var id events.DirectoryID
	var number uint64
	_, err = c.stateLog.Change(ctx, "resync "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := findResyncable(st, name)
		if err != nil {
			return nil, err
		}
		id, number = d.ID, d.Resync.Last+1
		return &events.ResyncRequested{Directory: id, Pool: name.Pool, Number: number, KeepRefused: r.KeepRefused, History: history, At: statelog.Now()}, nil
	})
	if err != nil {
		return api.Directory{}, err
	}
	c.stateLog.Settle(ctx, func(st *state.State) bool { return st.ResyncSettled(id, number, statelog.Now()) })
	return c.describeIfKnown(id, name)
}

// findResyncable finds a directory that can be resynced.
func findResyncable(st *state.State, name events.DirectoryName) (*state.Directory, error) {
	d, err := st.FindActive(name)
	if err != nil {
		return nil, err
	}
	p := st.Pools[name.Pool]
	switch {
	case !p.Mirroring:
		return nil, fault.New(fault.NotReady, "the directory %s is not mirrored: mirroring of the pool %q is off", name, name.Pool)
	case d.Intent.Role == events.Master:
		return nil, fault.New(fault.Busy,
			"the directory %s is primary here: a resync gives its content up for that of another site, which --keep names (%s)", name, hints.Resync(name, hints.Place{}, "SITE"))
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
			return nil, fault.New(fault.Busy, "the directory %s is primary here: there is no copy that follows, and could be paused", name)
		}
		id = d.ID
		settings := d.Settings.With(r)
		if settings == d.Settings {
			return nil, nil
		}
		return &events.DirectoryConfigured{
			Directory: id, Pool: name.Pool,
			Delay: settings.Delay, TargetRPO: settings.TargetRPO, SyncRate: settings.SyncRate,
			Paused: settings.Paused, AutoResync: settings.AutoResync, KeepRemoved: settings.KeepRemoved, At: statelog.Now(),
		}, nil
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
	for what, d := range map[string]*time.Duration{"delay": r.Delay, "target RPO": r.TargetRPO, "time to keep removed images": r.KeepRemoved} {
		if d != nil && (*d < 0 || *d > api.SettingMax) {
			return fault.New(fault.Usage, "%s %s: it is from 0s to %s", what, *d, api.SettingMax)
		}
	}
	return nil
}
