package command

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// directoryCreate creates an empty directory that is primary here. If the name belongs to the replica of a directory
// that its primary has removed, that replica is renamed first.
func (c *Commands) directoryCreate(ctx context.Context, r events.DirectoryName) (api.Directory, error) {
	if err := c.renameEnded(ctx, r); err != nil {
		return api.Directory{}, err
	}
	noSource := func(*state.State) (*events.Source, error) { return nil, nil }
	return c.createPrimary(ctx, r, noSource)
}

// createPrimary adds a directory that is primary here, and waits briefly for a node to acquire it. For an empty
// directory it also waits briefly for the standbys, so that even the first write survives the loss of the owner's node.
// The callback from returns the source of a clone, or nil for an empty directory.
func (c *Commands) createPrimary(ctx context.Context, r events.DirectoryName,
	from func(*state.State) (*events.Source, error),
) (api.Directory, error) {
	d, err := c.addDirectory(ctx, r, func(st *state.State, id events.DirectoryID, n events.DirectoryName) (events.Fact, error) {
		if of := st.Pools[n.Pool].CopyOf; of != "" {
			return nil, fault.New(fault.Busy, "the pool %q holds only copies of the pool %q: create the directory there", n.Pool, of)
		}
		if err := confusable.CheckPath(n.Path, st.PathsIn(n.Pool)); err != nil {
			return nil, err
		}
		source, err := from(st)
		if err != nil {
			return nil, err
		}
		return &events.DirectoryCreated{
			Directory: id, Pool: n.Pool, Path: n.Path, At: statelog.Now(), ClonedFrom: source, DefaultMasters: st.DefaultMasters(n.Pool),
			MirrorDefaults: st.MirrorDefaultsFor(n, source),
		}, nil
	})
	if err != nil {
		return api.Directory{}, err
	}

	c.stateLog.Settle(ctx, func(st *state.State) bool {
		decision := state.Decide(st, d.ID, statelog.Now(), "")
		if decision.Status == state.Associated {
			return d.ClonedFrom != nil || !st.AwaitsCopies(d.ID, statelog.Now())
		}
		// Stop waiting if no live node can host the directory, or if the next step is put off to a later time (Wake).
		return decision.Stalled || decision.Wake > 0
	})
	c.stateLog.View(func(st *state.State) {
		if st.Directories[d.ID] != nil { // unless it was removed meanwhile
			d = st.Describe(d.ID, statelog.Now())
		}
	})
	return d, nil
}

// mirrorAdd adds a replica of a peer's directory. If a replica of that name was removed here but its copy was kept,
// mirrorAdd brings that replica back instead.
func (c *Commands) mirrorAdd(ctx context.Context, r api.Track) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	if err := c.stateLog.Sync(ctx); err != nil {
		return api.Directory{}, err
	}

	keptID, err := c.restoreKept(ctx, name, r.From)
	if err != nil {
		return api.Directory{}, err
	}
	if keptID != "" {
		return c.describeIfKnown(keptID, name)
	}

	if err := c.renameForSuccessor(ctx, name); err != nil {
		return api.Directory{}, err
	}
	var history string
	if c.trackable(name) { // otherwise the command fails, and the peers need not be queried
		if history, err = c.remote.ResolveHistory(ctx, name, r.From); err != nil {
			return api.Directory{}, err
		}
	}
	return c.addDirectory(ctx, name, func(st *state.State, id events.DirectoryID, n events.DirectoryName) (events.Fact, error) {
		if err := st.Pools[n.Pool].CheckCanFollow(n.Pool); err != nil {
			return nil, err
		}
		return &events.DirectoryTracked{
			Directory: id, Pool: n.Pool, Path: n.Path, History: history, At: statelog.Now(), DefaultMasters: st.DefaultMasters(n.Pool),
			MirrorDefaults: st.MirrorDefaultsFor(n, nil),
		}, nil
	})
}

// trackable reports whether a peer's directory could be followed under a name.
func (c *Commands) trackable(name events.DirectoryName) bool {
	return statelog.Get(c.stateLog, func(st *state.State) bool {
		p := st.Pools[name.Pool]
		return p != nil && p.CheckCanFollow(name.Pool) == nil && st.CheckNameFree(name) == nil
	})
}

// addDirectory records a new directory under an unused name. fact builds the fact to publish, or refuses.
func (c *Commands) addDirectory(ctx context.Context, r events.DirectoryName,
	fact func(*state.State, events.DirectoryID, events.DirectoryName) (events.Fact, error),
) (api.Directory, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return api.Directory{}, err
	}
	id, err := site.NewID()
	if err != nil {
		return api.Directory{}, err
	}
	directory := events.DirectoryID(id)

	_, err = c.stateLog.Change(ctx, "add directory "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		if st.Pools[name.Pool] == nil {
			return nil, state.NoPoolError(name.Pool)
		}
		if err := st.CheckNameFree(name); err != nil {
			return nil, err
		}
		return fact(st, directory, name)
	})
	if fault.CodeOf(err) == fault.Exists {
		err = c.explainExists(ctx, name, err)
	}
	if err != nil {
		return api.Directory{}, err
	}

	c.stateLog.Settle(ctx, func(st *state.State) bool { return st.DefaultIsApplied(directory) })
	return c.describeIfKnown(directory, name)
}

// explainExists returns an error that names the primary site of an existing directory, if its host reports one.
// Otherwise it returns err.
func (c *Commands) explainExists(ctx context.Context, name events.DirectoryName, err error) error {
	var replica events.DirectoryID
	c.stateLog.View(func(st *state.State) {
		if d, findErr := st.Find(name); findErr == nil && d.Intent.Role == events.Slave {
			replica = d.ID
		}
	})
	if replica == "" {
		return err
	}
	if status, statusErr := c.remote.HostStatus(ctx, c.bus.Conn(), replica, 0); statusErr == nil && status.Primary != "" {
		return fault.New(fault.Exists, "the directory %s exists already: it follows site %s, its primary", name, status.Primary)
	}
	return err
}

// directoryRemove removes a directory that is primary here. The directory must have no images, unless it is a clone
// that may be thrown away: a drill's clone, a clone that was never built, or any clone if r.Force is set.
func (c *Commands) directoryRemove(ctx context.Context, r api.Removal) (api.Nothing, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Nothing{}, err
	}
	if err := c.checkDelivered(ctx, r, name, findPrimary); err != nil { // first, because delivered writes may create an image
		return api.Nothing{}, err
	}

	var found state.Directory
	everAcquired, err := statelog.Query(ctx, c.stateLog, func(st *state.State) (bool, error) {
		d, err := findPrimary(st, name)
		if err != nil {
			return false, err
		}
		found = *d
		a := st.Assignments[d.ID]
		return a != nil && a.EverAcquired, nil
	})
	if err != nil {
		return api.Nothing{}, err
	}

	disposable, err := c.isDisposableClone(ctx, found, everAcquired, r.Force)
	if err != nil {
		return api.Nothing{}, err
	}
	if everAcquired && !disposable {
		if err := c.checkEmpty(ctx, found); err != nil {
			return api.Nothing{}, err
		}
		c.remote.AwaitReplicas(ctx, found.ID, name)
	}

	findAgain := func(st *state.State, name events.DirectoryName) (*state.Directory, error) {
		if disposable && st.Names[name] != found.ID { // another directory may have the name by now
			return nil, fault.New(fault.NotFound, "the directory %s was removed meanwhile", name)
		}
		return findPrimary(st, name)
	}
	ifEmpty := !disposable
	return api.Nothing{}, c.removeDirectory(ctx, name, findAgain, ifEmpty)
}

// lookupFunc finds the directory that a command applies to.
type lookupFunc func(*state.State, events.DirectoryName) (*state.Directory, error)

// findPrimary finds a directory that is primary here.
func findPrimary(st *state.State, name events.DirectoryName) (*state.Directory, error) {
	d, err := st.FindActive(name)
	if err == nil && d.Intent.Role == events.Slave {
		return nil, fault.New(fault.Busy, "the directory %s follows a peer: `%s` ends that", name, hints.Command("mirror", "remove", name.String()))
	}
	return d, err
}

// findReplica finds a directory that follows a peer.
func findReplica(st *state.State, name events.DirectoryName) (*state.Directory, error) {
	d, err := st.FindActive(name)
	if err == nil && d.Intent.Role == events.Master {
		return nil, fault.New(fault.Busy, "the directory %s is not tracked: it is primary here (`dir remove` deletes it, or demote it first)", name)
	}
	return d, err
}

// checkEmpty returns an error unless the directory's host reports that it has no images.
func (c *Commands) checkEmpty(ctx context.Context, d state.Directory) error {
	id, name := d.ID, d.Name
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Holder)
	defer cancel()
	images, err := api.ImageList.Call(ctx, api.ToHost(c.bus.Conn(), id), api.Nothing{})
	switch {
	case fault.CodeOf(err) == fault.Timeout:
		return fault.New(fault.NotReady, "whether the directory %s holds images is unknown: its host does not answer", name)
	case err != nil:
		return fault.New(fault.CodeOf(err), "list the images of %s: %w", name, err)
	case len(images) > 0 && d.ClonedFrom != nil:
		return fault.New(fault.Busy, "the directory %s holds %s: `%s` throws the clone away with all that it holds",
			name, state.Plural(len(images), "image", "images"), hints.Command("dir", "remove", name.String(), "--force"))
	case len(images) > 0:
		return fault.New(fault.Busy, "the directory %s holds %s: remove them first", name, state.Plural(len(images), "image", "images"))
	}
	return nil
}

// checkDelivered returns an error if a soft master of the directory may have writes that it has not delivered to the
// owner, because removing the directory would lose them. find looks the directory up. The check is skipped if the
// request abandons such writes.
func (c *Commands) checkDelivered(ctx context.Context, r api.Removal, name events.DirectoryName, find lookupFunc) error {
	if r.AbandonUndelivered {
		return nil
	}
	remedy := "wait until `" + hints.Command("cluster", "status", name.String()) + "` shows nothing undelivered"
	logs, err := statelog.Query(ctx, c.stateLog, func(st *state.State) ([]state.SoftLog, error) {
		d, err := find(st, name)
		if err != nil {
			return nil, err
		}
		if d.Intent.Role == events.Slave {
			remedy = "promote the directory, because they can only be delivered to a primary"
		}
		return st.SoftLogs(d), nil
	})

	for _, l := range querySoftLogs(ctx, c.bus.Conn(), logs, c.timeouts.ClusterStatus) {
		const anyway = "give them up with --abandon-undelivered"
		switch {
		case !l.Replied:
			return fault.New(fault.Busy, "node %s may have undelivered writes to %s, as its soft master, and does not answer: start it, or %s", l.Node, name, anyway)
		case l.MayHoldWrites():
			return fault.New(fault.Busy, "node %s has a log of writes to %s that it has not delivered: %s, or %s", l.Node, name, remedy, anyway)
		}
	}
	return err
}

// findRemovable looks a directory up with find, and returns an error if it must not be removed now: a clone has yet to
// be built from it, or it retains its past in a vault.
func findRemovable(st *state.State, name events.DirectoryName, find lookupFunc) (*state.Directory, error) {
	d, err := find(st, name)
	if err == nil {
		err = st.CheckNoPendingClones(d)
	}
	if err == nil && d.Settings.Retain > 0 {
		err = fault.New(fault.Busy, "the directory %s retains its past, which would be lost: `%s` lists that, and `%s` discards it",
			name, hints.Command("mirror", "retained", name.String()), hints.Command("mirror", "set", name.String(), "--retain", "off"))
	}
	return d, err
}

// removeDirectory records a removal, and waits briefly for it to complete or be refused. A nil result does not prove
// that it is complete. With ifEmpty, the host refuses if the directory has images.
func (c *Commands) removeDirectory(ctx context.Context, name events.DirectoryName, find lookupFunc, ifEmpty bool) error {
	var id events.DirectoryID
	what := "remove directory " + name.String()
	seq, err := c.stateLog.Change(ctx, what, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := findRemovable(st, name, find)
		if err != nil {
			return nil, err
		}
		id = d.ID
		return &events.DirectoryRemoved{Directory: d.ID, Pool: name.Pool, IfEmpty: ifEmpty, At: statelog.Now(), Ended: d.End()}, nil
	})
	if err != nil {
		return err
	}

	var refused error
	c.stateLog.Settle(ctx, func(st *state.State) bool {
		d := st.Directories[id]
		if d != nil && d.Refusal.Sequence > seq {
			refused = fault.New(fault.Code(d.Refusal.Code), "the directory %s is not removed: %s", name, d.Refusal.Message)
		}
		return d == nil || refused != nil
	})
	return refused
}

// directoryClone creates a directory from a point in time of another one. It does not wait for the build, which the
// journal service does when it acquires the clone.
func (c *Commands) directoryClone(ctx context.Context, r api.Clone) (api.Directory, error) {
	if r.Source == "" || r.At.Position == 0 {
		return api.Directory{}, fault.New(fault.Usage, "a clone needs a source and a position")
	}
	return c.createPrimary(ctx, r.DirectoryName, func(st *state.State) (*events.Source, error) {
		if r.Vault.Number != 0 {
			return st.RetainedSource(r.Source, r.At, r.Vault)
		}
		return st.CloneSource(r.Source, r.At)
	})
}

// isDisposableClone reports whether a directory is a clone that may be removed together with its images: a drill's
// clone, a clone that was never built, or any clone if force is set. It returns an error if such a clone has open NBD
// sessions.
//
// everAcquired says whether any node has acknowledged opening the directory. The host is asked for its sessions even if
// everAcquired is false, because a host accepts writes before its acknowledgement is recorded.
func (c *Commands) isDisposableClone(ctx context.Context, d state.Directory, everAcquired, force bool) (bool, error) {
	allowed := force || d.IsDrill()
	switch {
	case d.ClonedFrom == nil && force:
		return false, fault.New(fault.Busy, "--force is for clones, and the directory %s is not a clone: remove its images, and then remove it without --force", d.Name)
	case d.ClonedFrom == nil, everAcquired && !allowed:
		return false, nil
	}

	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Holder)
	defer cancel()
	sessions, err := api.SessionList.Call(ctx, api.ToHost(c.bus.Conn(), d.ID), api.Nothing{})
	switch {
	case err != nil && ctx.Err() != nil:
		return false, fault.New(fault.NotReady, "whether the directory %s is in use is unknown: its host does not answer", d.Name)
	case len(sessions) > 0:
		return false, fault.New(fault.Busy, "the directory %s is open in %s, such as %s by %s: close them first",
			d.Name, state.Plural(len(sessions), "NBD session", "NBD sessions"), sessions[0].Image, sessions[0].Client)
	}
	// If allowed is false here, no node has acknowledged opening the clone. If the request to its host has failed too, the
	// clone was never built, and so may be removed.
	return allowed || err != nil, nil
}
