package command

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/services/policy/internal/remote"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// mirrorPromote makes a directory primary here. Unless the promotion is forced, it first announces its intention, and
// asks the pool's other sites for consent. Another site may have become the primary without this site having heard of
// it yet.
func (c *Commands) mirrorPromote(ctx context.Context, r api.Promote) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	if r.Force {
		return c.promoteForced(ctx, name, r.Replace)
	}

	proposed := time.Now()
	id, proposal, err := c.propose(ctx, name)
	if err != nil {
		return api.Directory{}, err
	}
	defer c.withdraw(ctx, id, proposal) // does nothing once the promotion is requested
	if err := c.checkConsent(ctx, id, name); err != nil {
		return api.Directory{}, err
	}
	return c.changeRole(ctx, name, events.Master, func(st *state.State, d *state.Directory) (events.Fact, error) {
		if d.Intent.Role == events.Master {
			return nil, alreadyInRoleError(d.Name, "primary", st.IsPromoting(d.ID))
		}
		if d.Proposal.Sequence != proposal || time.Since(proposed) > c.timeouts.Consent {
			return nil, fault.New(fault.Busy, "promote %s: the consent of the other sites is too old: try again", name)
		}
		return &events.PromotionRequested{Directory: d.ID, Pool: d.Name.Pool, At: statelog.Now()}, nil
	})
}

// promoteForced makes a directory primary here without the consent of other sites. It turns an orderly promotion that
// is in progress into a forced one. If replace is true, the promotion's claim says that it replaces the previous
// primary.
func (c *Commands) promoteForced(ctx context.Context, name events.DirectoryName, replace bool) (api.Directory, error) {
	return c.changeRole(ctx, name, events.Master, func(st *state.State, d *state.Directory) (events.Fact, error) {
		if d.Intent.Role == events.Master {
			underWay := st.IsPromoting(d.ID)
			if !underWay || d.Intent.Force {
				return nil, alreadyInRoleError(d.Name, "primary", underWay)
			}
		}
		return &events.PromotionRequested{Directory: d.ID, Pool: d.Name.Pool, Force: true, Replace: replace, At: statelog.Now()}, nil
	})
}

func alreadyInRoleError(name events.DirectoryName, what string, underWay bool) error {
	if underWay {
		return fault.New(fault.Busy, "the directory %s is being made %s already", name, what)
	}
	return fault.New(fault.Busy, "the directory %s is already %s", name, what)
}

func (c *Commands) mirrorDemote(ctx context.Context, r events.DirectoryName) (api.Directory, error) {
	return c.changeRole(ctx, r, events.Slave, func(_ *state.State, d *state.Directory) (events.Fact, error) {
		if d.Intent.Role == events.Slave {
			return nil, fault.New(fault.NotPrimary, "the directory %s is not primary here", d.Name)
		}
		return &events.DemotionRequested{Directory: d.ID, Pool: d.Name.Pool, At: statelog.Now()}, nil
	})
}

// changeRole publishes a change of a directory's role, and waits until the change is complete or refused. The function
// fact builds the request to publish.
func (c *Commands) changeRole(ctx context.Context, r events.DirectoryName, role events.Role,
	fact func(*state.State, *state.Directory) (events.Fact, error),
) (api.Directory, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return api.Directory{}, err
	}
	var id events.DirectoryID
	what := "make " + name.String() + " a " + overview.RoleName(role)
	seq, err := c.stateLog.Change(ctx, what, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		f, err := fact(st, d)
		if err != nil {
			return nil, err
		}
		if err := st.CheckRole(d.ID, role, statelog.Now()); err != nil {
			return nil, err
		}
		id = d.ID
		return f, nil
	})
	if err != nil {
		return api.Directory{}, err
	}
	return c.awaitRole(ctx, id, name, role, seq)
}

// awaitRole waits until a directory has taken a role, and describes the directory. seq is the sequence of the fact that
// requested the role. It returns an error if the change is refused, or is superseded by a later request. After a
// timeout it returns an error too, but the change continues.
func (c *Commands) awaitRole(ctx context.Context, id events.DirectoryID, name events.DirectoryName,
	role events.Role, seq uint64,
) (api.Directory, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Role)
	defer cancel()
	var out api.Directory
	var outcome error
	err := c.stateLog.Await(ctx, func(st *state.State) bool {
		d := st.Directories[id]
		switch {
		case d == nil || d.Removing:
			outcome = fault.New(fault.Busy, "the directory %s was removed meanwhile", name)
		case d.Refusal.Sequence > seq:
			outcome = fault.New(fault.Code(d.Refusal.Code), "the directory %s cannot be made %s: %s", name, roleName(role), d.Refusal.Message)
		case d.Intent.Role != role || d.Intent.Sequence > seq:
			outcome = fault.New(fault.Busy, "another role change of %s superseded this one", name)
		default:
			out = st.Describe(id, statelog.Now())
			if out.Role != role {
				return false
			}
			// A replica whose copy is corrupt has its role, although no host can open it.
			return out.State == "mapped" || (role == events.Slave && st.OwnerIsCorrupt(id))
		}
		return true
	})

	if errors.Is(err, context.DeadlineExceeded) {
		if out.Error != "" {
			return out, fault.New(fault.Timeout, "the directory %s is not %s yet, and the change continues: %s", name, roleName(role), out.Error)
		}
		return out, fault.New(fault.Timeout, "the directory %s is not %s yet, and the change continues: it is %s", name, roleName(role), out.State)
	}
	if err != nil {
		return out, err
	}
	return out, outcome
}

func roleName(r events.Role) string {
	if r == events.Master {
		return "primary"
	}
	return "a replica"
}

// propose records that this site intends to promote a directory, and returns the directory's ID and the sequence of
// that fact. A site proposes before it asks the other sites for consent, and shows its proposal to any site that asks.
// So if two sites promote at the same time, at least one of them sees the other's proposal and gives up.
func (c *Commands) propose(ctx context.Context, name events.DirectoryName) (id events.DirectoryID, seq uint64, err error) {
	seq, err = c.stateLog.Change(ctx, "promote "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		at := statelog.Now()
		proposed := st.HasProposal(d.ID, at)
		if d.Intent.Role == events.Master || proposed {
			return nil, alreadyInRoleError(name, "primary", proposed || st.IsPromoting(d.ID))
		}
		if err := st.CheckRole(d.ID, events.Master, at); err != nil {
			return nil, err
		}
		id = d.ID
		return &events.PromotionProposed{Directory: id, Pool: name.Pool, At: at}, nil
	})
	return id, seq, err
}

// withdraw cancels the proposal to promote a directory that was recorded at the sequence seq, if it is still in force.
// A proposal blocks promotions at other sites, which would otherwise have to wait until it expires.
func (c *Commands) withdraw(ctx context.Context, id events.DirectoryID, seq uint64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeouts.Request)
	defer cancel()
	_, err := c.stateLog.Commit(ctx, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d := st.Directories[id]
		if d == nil || d.Proposal.Sequence != seq {
			return nil, nil
		}
		return &events.PromotionWithdrawn{Directory: id, Pool: d.Name.Pool, At: statelog.Now()}, nil
	})
	if err != nil {
		c.log.Warn("proposed promotion not withdrawn: it will expire", "directory", id, "error", err)
	}
}

// checkConsent returns nil if no other site of the pool is primary of a directory or being promoted, and this site has
// every entry that another site has. An unreachable site may be primary, and only an operator can rule that out. No
// lock is held during the requests.
func (c *Commands) checkConsent(ctx context.Context, id events.DirectoryID, name events.DirectoryName) error {
	var newest api.PeerCopy
	for _, there := range c.remote.PeerCopies(ctx, id, name, c.timeouts.Request) {
		switch {
		case there.Other: // an unrelated directory of the same name
		// A replaced primary is no obstacle. It takes no writes unless it is promoted by force, so it counts as a replica.
		case there.Role == events.Master && !there.Replaced:
			return fault.New(fault.Busy,
				"promote %s: site %s is primary of it; demote it there first, or promote with --force and lose what has not arrived",
				name, there.Site)
		case there.Promoting:
			return fault.New(fault.Busy, "promote %s: site %s is being promoted at this moment; promote only one of them", name, there.Site)
		case there.Error != "":
			return fault.New(fault.Busy,
				"promote %s: site %s may be primary and cannot be asked: %s; if it is gone for good, promote with --force",
				name, there.Site, there.Error)
		case there.Position.Position > newest.Position.Position:
			newest = there
		}
	}
	if newest.Site == "" {
		return nil
	}
	return c.awaitArrival(ctx, id, name, newest)
}

// awaitArrival waits briefly until this site has every entry of a directory that another site has, as described by
// there. It returns an error if entries are still missing, or if the two histories have diverged. An orderly promotion
// needs this check: the local journal may end with the old primary's demotion, but the missing entries could contain a
// later promotion and further writes.
func (c *Commands) awaitArrival(ctx context.Context, id events.DirectoryID, name events.DirectoryName, there api.PeerCopy) error {
	deadline := time.Now().Add(c.timeouts.Arrival)
	tick := time.NewTicker(remote.PollInterval)
	defer tick.Stop()
	for {
		here, err := c.remote.HostStatus(ctx, c.bus.Conn(), id, c.timeouts.Request)
		switch {
		case err != nil:
			return fault.New(fault.NotReady, "promote %s: how far its copy here has come is unknown: %w", name, err)
		case here.Position.Position > there.Position.Position:
			return nil
		case here.Position.Position == there.Position.Position:
			if !here.Position.Same(there.Position) {
				return fault.New(fault.SplitBrain, "promote %s: its histories here and at site %s have diverged before position %s",
					name, there.Site, there.Position.Position)
			}
			return nil
		case time.Now().After(deadline):
			return fault.New(fault.Busy,
				"promote %s: site %s has more of its history, up to %s, and this site has it up to %s; wait until it has arrived (%s), resync that site if it is in a split brain, or promote with --force and lose it",
				name, there.Site, there.Position.Position, here.Position.Position, hints.Command("mirror", "status", name.String()))
		}
		if !wait.Receive(ctx, tick.C) {
			return ctx.Err()
		}
	}
}

// mirrorPeers reports the copies of a directory at the pool's other sites.
func (c *Commands) mirrorPeers(ctx context.Context, r events.DirectoryName) ([]api.PeerCopy, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return nil, err
	}
	d, err := statelog.Query(ctx, c.stateLog, func(st *state.State) (*state.Directory, error) { return st.Find(name) })
	if err != nil {
		return nil, err
	}
	return c.remote.PeerCopies(ctx, d.ID, name, 0), nil // 0: do not wait for a copy that is not open
}
