package command

import (
	"cmp"
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// findEnded finds a replica whose primary has removed the directory.
func findEnded(st *state.State, name events.DirectoryName) (*state.Directory, error) {
	d, err := st.FindActive(name)
	if err == nil && !d.HasEnded() {
		return nil, fault.New(fault.Busy, "the directory %s is not the replica of a removed directory", name)
	}
	return d, err
}

// mirrorKeep records that the operator wants to keep a replica whose primary has removed the directory. The status then
// no longer warns about that replica.
func (c *Commands) mirrorKeep(ctx context.Context, r events.DirectoryName) (api.Directory, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return api.Directory{}, err
	}
	var id events.DirectoryID
	_, err = c.stateLog.Change(ctx, "keep "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := findEnded(st, name)
		if err != nil {
			return nil, err
		}
		id = d.ID
		end := d.Settings.Ended
		end.Kept = true
		return d.WithEnd(end, statelog.Now()), nil
	})
	if err != nil {
		return api.Directory{}, err
	}
	return c.describeIfKnown(id, name)
}

// noticeEnd is called before a replica is removed. If the replica lies in a tree that the site mirrors as a whole,
// noticeEnd asks the primary's site whether it has already removed the directory, and records that removal (the
// replica's end).
//
// Removing a replica that has not ended excludes its name from the tree. The periodic check may not have found the end
// yet. So without noticeEnd, a script that removes a directory at both sites would sometimes exclude the name,
// depending on timing.
func (c *Commands) noticeEnd(ctx context.Context, name events.DirectoryName) error {
	id, err := statelog.Query(ctx, c.stateLog, func(st *state.State) (id events.DirectoryID, _ error) {
		_, tree := st.Trees.Containing(name)
		if d, err := findReplica(st, name); err == nil && tree.Followed && !d.HasEnded() {
			id = d.ID
		}
		return id, nil
	})
	if id == "" {
		return err
	}

	// The host gets a single attempt. If it does not answer, the primary's site is unknown, and EndAt asks no site.
	host, _ := c.remote.HostStatus(ctx, c.bus.Conn(), id, 0)
	end := c.remote.EndAt(ctx, cmp.Or(host.Primary, host.LastPrimary), name, host.History)
	_, err = c.stateLog.Change(ctx, "end replica "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := findReplica(st, name)
		unchanged := err == nil && d.ID == id && !d.HasEnded()
		if unchanged && end != nil {
			return d.WithEnd(*end, statelog.Now()), nil
		}
		return nil, nil
	})
	return err
}

// endedID returns the ended replica that has a name, or "".
func (c *Commands) endedID(name events.DirectoryName) events.DirectoryID {
	return statelog.Get(c.stateLog, func(st *state.State) events.DirectoryID {
		if d := st.Ended(name); d != nil {
			return d.ID
		}
		return ""
	})
}

// wasFreed reports whether the last directory with a name was a replica whose primary had removed the directory, and
// has been or is being removed here too. If so, it first waits briefly until the name is free.
func (c *Commands) wasFreed(ctx context.Context, name events.DirectoryName) (freed bool) {
	c.stateLog.Settle(ctx, func(st *state.State) bool {
		freed = st.WasFreed(name)
		return !freed || st.Names[name] == ""
	})
	return freed
}

// wasRenamed reports whether a replica with this name has been renamed after its primary removed the directory.
func (c *Commands) wasRenamed(name events.DirectoryName) bool {
	return statelog.Get(c.stateLog, func(st *state.State) bool { return len(st.Renamed[name]) > 0 })
}

// renameEnded makes a name available if it belongs to an ended replica (one whose primary has removed the directory),
// by renaming that replica. Otherwise it does nothing.
func (c *Commands) renameEnded(ctx context.Context, name events.DirectoryName) error {
	if c.endedID(name) == "" {
		return nil
	}
	what := "rename the ended replica " + name.String()
	_, err := c.stateLog.Change(ctx, what, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		if d := st.Ended(name); d != nil {
			return st.Rename(d, statelog.Now())
		}
		return nil, nil
	})
	return err
}

// renameForSuccessor renames an ended replica (one whose primary has removed the directory) if a peer has a new,
// unrelated directory of the same name. The new directory can then get a replica under that name.
func (c *Commands) renameForSuccessor(ctx context.Context, name events.DirectoryName) error {
	id := c.endedID(name)
	if id == "" {
		return nil
	}
	copies := c.remote.PeerCopies(ctx, id, name, 0)
	if !slices.ContainsFunc(copies, func(p api.PeerCopy) bool { return p.Other }) {
		return nil
	}
	return c.renameEnded(ctx, name)
}
