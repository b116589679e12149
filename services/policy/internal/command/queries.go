package command

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// siteInfo describes the site and its instances.
func (c *Commands) siteInfo(ctx context.Context, _ api.Nothing) (api.Site, error) {
	endpoint := c.stateLog.Endpoint(c.node)
	return statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, noQuorum bool) (api.Site, error) {
		out := st.SiteInfo()
		out.Endpoint = endpoint
		out.FullStreams = c.fullStreams()
		out.Drills = st.DrillList(statelog.Now())
		out.Transitions = st.Transitions(statelog.Now())
		out.Now = statelog.Now()
		id := st.Identity(c.node.Site)
		out.Name = id.Name
		out.UUID = id.UUID
		out.Number = id.Number
		out.NoQuorum = noQuorum
		return out, nil
	})
}

func (c *Commands) poolList(ctx context.Context, _ api.Nothing) ([]api.Pool, error) {
	return statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, _ bool) ([]api.Pool, error) {
		return st.PoolList(), nil
	})
}

func (c *Commands) directoryList(ctx context.Context, r api.PoolFilter) ([]api.Directory, error) {
	return statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, noQuorum bool) ([]api.Directory, error) {
		all, err := st.DirectoryList(r.Pool, statelog.Now())
		if r.Removed { // list instead the removed replicas whose copies are kept
			all = st.KeptList(r.Pool, statelog.Now())
		}
		for i := range all {
			all[i] = withQuorumState(all[i], noQuorum)
		}
		return all, err
	})
}

// DirectoryResolve describes the directory with the given name.
func (c *Commands) DirectoryResolve(ctx context.Context, r events.DirectoryName) (api.Directory, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return api.Directory{}, err
	}
	return statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, noQuorum bool) (api.Directory, error) {
		d, err := describeByName(st, name)
		return withQuorumState(d, noQuorum), err
	})
}

// withQuorumState marks a directory's description if the log has no quorum.
func withQuorumState(d api.Directory, noQuorum bool) api.Directory {
	d.NoQuorum = noQuorum
	if noQuorum && d.Cluster != nil {
		state.MarkNoQuorum(d.Cluster)
	}
	return d
}

func describeByName(st *state.State, name events.DirectoryName) (api.Directory, error) {
	d, err := st.Find(name)
	if err != nil {
		return api.Directory{}, err
	}
	return st.Describe(d.ID, statelog.Now()), nil
}

func (c *Commands) peerList(ctx context.Context, r api.Pool) ([]api.Peer, error) {
	return statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, _ bool) ([]api.Peer, error) {
		return st.PeerList(r.Pool)
	})
}

func (c *Commands) directorySummary(ctx context.Context, _ api.Nothing) (api.Summary, error) {
	return statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, _ bool) (api.Summary, error) {
		return st.Summary(statelog.Now()), nil
	})
}

// sharedResolve describes a directory to a peer. It omits a clone's source, which may be in a pool that the peer does
// not share, and the standbys, which concern only this site. Two kinds of directory are reported as not found: a
// replica whose primary has removed the directory, and a clone for the drill of a recovery plan.
func (c *Commands) sharedResolve(ctx context.Context, r events.DirectoryName) (api.Directory, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return api.Directory{}, err
	}
	d, err := statelog.Query(ctx, c.stateLog, func(st *state.State) (api.Directory, error) {
		d, err := describeByName(st, name)
		d.RemovedHistories = st.RemovedHistories(name)
		return d, err
	})
	if d.Ended != nil {
		return api.Directory{}, fault.New(fault.NotFound, "there is no directory %s: site %s has removed it", name, d.Ended.Site)
	}
	if d.ClonedFrom.DrillPlan() != "" {
		return api.Directory{}, fault.New(fault.NotFound, "the directory %s is the clone of a drill, which is never mirrored", name)
	}
	d.ClonedFrom = nil
	d.Cluster = nil
	d.SingleMaster = false
	return d, err
}

// SharedList lists a pool's directories for a peer. Each comes with its history ID, which all copies of the directory
// share, so that the peer need not request the IDs one by one. If r.Removed has history IDs, SharedList instead lists
// those among them that their primaries have removed.
//
// The normal list omits drills (clones of replicas), so that a peer that mirrors a whole tree does not copy them. It
// also omits replicas whose primary has removed the directory.
func (c *Commands) SharedList(ctx context.Context, r api.SharedFilter) ([]api.SharedDirectory, error) {
	if len(r.Removed) > api.RemovedMax {
		return nil, fault.New(fault.Usage, "ask for at most %d removed directories at a time", api.RemovedMax)
	}
	if len(r.Removed) > 0 {
		return statelog.Query(ctx, c.stateLog, func(st *state.State) ([]api.SharedDirectory, error) { return st.RemovedAmong(r), nil })
	}

	all, err := statelog.Query(ctx, c.stateLog, func(st *state.State) ([]api.Directory, error) {
		return st.DirectoryList(r.Pool, statelog.Now())
	})
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(d api.Directory) bool {
		isDrill := d.ClonedFrom != nil && d.ClonedFrom.Drill
		return isDrill || d.Ended != nil
	})
	var followers map[events.DirectoryID][]string
	if r.Followers {
		if followers, err = c.followers(ctx, r.Pool); err != nil {
			return nil, fault.New(statelog.CodeOf(err), "read the followers of the directories of the pool %q: %w", r.Pool, err)
		}
	}

	out := make([]api.SharedDirectory, len(all))
	c.stateLog.View(func(st *state.State) {
		for i, d := range all {
			// A peer does not get these fields; see sharedResolve.
			d.ClonedFrom = nil
			d.Cluster = nil
			d.SingleMaster = false
			out[i] = api.SharedDirectory{Directory: d, History: st.HistoryOf(d.ID), Followers: followers[d.ID]}
		}
	})
	return out, nil
}

// peerDirectories asks the peers of a pool for their directories.
func (c *Commands) peerDirectories(ctx context.Context, r api.Pool) ([]api.PeerListing, error) {
	all := []api.PeerListing{}
	for _, got := range c.remote.ListPool(ctx, r.Pool, false) {
		l := api.PeerListing{Peer: got.Peer.Peer, Site: got.Peer.Site, Directories: make([]api.PeerDirectory, len(got.Directories))}
		if got.Err != nil {
			l.Error = prose.Of(got.Err)
		}
		for i, d := range got.Directories {
			name := events.DirectoryName{Pool: r.Pool, Path: d.Path}
			l.Directories[i] = api.PeerDirectory{Name: name.String(), Role: d.Role, State: d.State, Paused: d.Paused}
		}
		all = append(all, l)
	}
	return all, nil
}

// followers returns, for each directory, the names of the peers that follow its journal.
func (c *Commands) followers(ctx context.Context, pool string) (map[events.DirectoryID][]string, error) {
	names := map[string]string{}
	for _, peer := range c.stateLog.PeersOf(pool) {
		names[peer.Peer] = peer.Site
	}
	followers := map[events.DirectoryID][]string{}
	err := c.bus.Newest(ctx, events.StreamPositions, events.ClientsSubject("*"), func(fact events.Fact) {
		f, ok := fact.(*events.PositionCommitted)
		if !ok || f.Role == events.Master {
			return
		}
		if f.State == events.ClientRemoved || f.State == events.ClientDisconnected {
			return
		}
		if site := names[f.Site]; site != "" && !slices.Contains(followers[f.Directory], site) {
			followers[f.Directory] = append(followers[f.Directory], site)
		}
	})
	return followers, err
}
