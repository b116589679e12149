package command

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// mirrorPromote makes a directory primary here. Unless forced, it first gets the consent of the pool's other sites,
// because this site may not have received the latest role change.
func (c *Commands) mirrorPromote(ctx context.Context, r api.Promote) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	if r.Force {
		return c.promoteForced(ctx, name)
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
			return nil, alreadyIs(d.Name, "primary", st.IsPromoting(d.ID))
		}
		if d.Proposal.Sequence != proposal || time.Since(proposed) > c.timeouts.Consent {
			return nil, fault.New(fault.Busy, "promote %s: the consent of the other sites is too old: try again", name)
		}
		return &events.PromotionRequested{Directory: d.ID, Pool: d.Name.Pool, At: statelog.Now()}, nil
	})
}

// promoteForced promotes without consent. It turns an orderly promotion in progress into a forced one.
func (c *Commands) promoteForced(ctx context.Context, name events.DirectoryName) (api.Directory, error) {
	return c.changeRole(ctx, name, events.Master, func(st *state.State, d *state.Directory) (events.Fact, error) {
		if d.Intent.Role == events.Master {
			underWay := st.IsPromoting(d.ID)
			if !underWay || d.Intent.Force {
				return nil, alreadyIs(d.Name, "primary", underWay)
			}
		}
		return &events.PromotionRequested{Directory: d.ID, Pool: d.Name.Pool, Force: true, At: statelog.Now()}, nil
	})
}

func alreadyIs(name events.DirectoryName, what string, underWay bool) error {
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

// changeRole records the intended role, and waits until the change is complete or refused.
func (c *Commands) changeRole(ctx context.Context, r events.DirectoryName, role events.Role,
	fact func(*state.State, *state.Directory) (events.Fact, error),
) (api.Directory, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return api.Directory{}, err
	}
	var id events.DirectoryID
	seq, err := c.stateLog.Change(ctx, "make "+name.String()+" a "+overview.RoleName(role), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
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

func (c *Commands) awaitRole(ctx context.Context, id events.DirectoryID, name events.DirectoryName, role events.Role, seq uint64) (api.Directory, error) {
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
			outcome = fault.New(fault.Busy, "another change of role of %s took the place of this one", name)
		default:
			out = st.Describe(id, statelog.Now())
			return out.Role == role && (out.State == "mapped" || role == events.Slave && st.OwnerIsCorrupt(id))
		}
		return true
	})
	if errors.Is(err, context.DeadlineExceeded) {
		if out.Error != "" {
			return out, fault.New(fault.Timeout, "the directory %s is not %s yet, and still tries to be: %s", name, roleName(role), out.Error)
		}
		return out, fault.New(fault.Timeout, "the directory %s is not %s yet, and still tries to be: it is %s", name, roleName(role), out.State)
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
