package command

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// mirrorRemove removes a replica. It also succeeds if the replica was already removed automatically, after its primary
// removed the directory. A script may remove a directory at each of its sites, and must not fail because of that.
func (c *Commands) mirrorRemove(ctx context.Context, r api.Removal) (api.Nothing, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Nothing{}, err
	}
	if err := c.noticeEnd(ctx, name); err != nil {
		return api.Nothing{}, err
	}
	if err := c.removeReplica(ctx, r, name); err != nil && !c.wasFreed(ctx, name) {
		return api.Nothing{}, err
	}
	return api.Nothing{}, nil
}

// removeReplica removes a replica and deletes its copy. If that may be the directory's last copy, the replica is only
// hidden and paused, and its copy is kept. That protection does not apply if r.Force is set, or if the replica has
// ended, which means that its primary has removed the directory.
func (c *Commands) removeReplica(ctx context.Context, r api.Removal, name events.DirectoryName) (err error) {
	find := findReplica
	ended := r.Ended || c.endedID(name) != ""
	switch {
	case r.Ended:
		find = findEnded
	case ended:
		find = findEnded
	case r.Force:
		find = findReplicaOrKept
	}
	if err := c.checkDelivered(ctx, r, name, find); err != nil {
		return err
	}

	keep := false
	if !r.Force && !ended {
		if keep, err = c.mayBeLastCopy(ctx, name); err != nil {
			return err
		}
	}
	if !keep {
		return c.removeDirectory(ctx, name, find, false) // false: even if it has images
	}
	_, err = c.stateLog.Change(ctx, "remove replica "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := findRemovable(st, name, find)
		if err != nil {
			return nil, err
		}
		return d.Keep(true, statelog.Now()), nil // true: the replica counts as removed
	})
	return err
}

func findReplicaOrKept(st *state.State, name events.DirectoryName) (*state.Directory, error) {
	if d := st.Kept(name); d != nil {
		return d, nil
	}
	return findReplica(st, name)
}

// mayBeLastCopy reports whether a replica may be the directory's last copy: some node of this site has a complete copy,
// and the primary cannot be reached.
func (c *Commands) mayBeLastCopy(ctx context.Context, name events.DirectoryName) (bool, error) {
	var id events.DirectoryID
	whole, err := statelog.Query(ctx, c.stateLog, func(st *state.State) (whole bool, _ error) {
		d, err := findReplica(st, name)
		if err != nil {
			return false, err
		}
		id = d.ID
		whole = d.Owned // the directory was once a primary here
		for _, m := range st.NodeMeasures[id] {
			whole = whole || m.Complete
		}
		return whole, nil
	})
	if err != nil {
		return false, err
	}
	status, statusErr := c.remote.HostStatus(ctx, c.bus.Conn(), id, 0)
	if !whole && (statusErr != nil || status.Unpromotable) {
		return false, nil //nolint:nilerr // no node has reported a whole copy
	}
	// The host reports an outage of the primary even if the primary is not a direct peer of this site. But the host
	// notices an outage only after a while, so the peers are asked too.
	return status.Outage != nil || state.PrimaryMayBeLost(c.remote.PeerCopies(ctx, id, name, 0)), nil
}

// restoreKept brings back a replica that was removed but whose copy was kept, and returns its ID. It returns "" if the
// name has no such replica. If from names a site, restoreKept fails if that site has an unrelated directory of this
// name. No peer needs to be reachable.
func (c *Commands) restoreKept(ctx context.Context, name events.DirectoryName, from string) (id events.DirectoryID, err error) {
	if !statelog.Get(c.stateLog, func(st *state.State) bool { return st.Kept(name) != nil }) {
		return "", nil
	}
	var wanted string
	if from != "" {
		// If that site does not answer, the check is skipped, because the site may be the primary that was lost.
		wanted, _ = c.remote.ResolveHistory(ctx, name, from)
	}
	_, err = c.stateLog.Change(ctx, "restore replica "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d := st.Kept(name)
		if d == nil {
			return nil, nil
		}
		has := st.HistoryOf(d.ID)
		if wanted != "" && has != "" && has != wanted {
			return nil, fault.New(fault.Exists, "%s was a replica of another directory than that of site %s: %s", name, from, state.KeptText(name))
		}
		id = d.ID
		return d.Keep(false, statelog.Now()), nil // false: the replica no longer counts as removed
	})
	return id, err
}

// deleteKept deletes the copies that were kept of a pool's removed replicas, so that the pool can be removed. It does
// nothing if the pool has any other directory.
func (c *Commands) deleteKept(ctx context.Context, pool string) error {
	kept, err := statelog.Query(ctx, c.stateLog, func(st *state.State) ([]api.Directory, error) {
		if kept := st.KeptList(pool, statelog.Now()); len(kept) == st.DirectoriesIn(pool) {
			return kept, nil
		}
		return nil, nil
	})
	stillKept := func(st *state.State, name events.DirectoryName) (*state.Directory, error) {
		if d := st.Kept(name); d != nil {
			return d, nil
		}
		return nil, fault.New(fault.Busy, "the directory %s has changed meanwhile: try again", name)
	}
	for _, d := range kept {
		if err := c.removeDirectory(ctx, events.DirectoryName{Pool: d.Pool, Path: d.Path}, stillKept, false); err != nil {
			return err
		}
	}
	return err
}
