package command

import (
	"context"
	"maps"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

func (c *Commands) describePool(name string) api.Pool {
	return statelog.Get(c.stateLog, func(st *state.State) api.Pool { return st.DescribePool(name) })
}

// poolCreate creates a pool. If several NATS servers store the site's streams, the pool's directories get
// [api.SafeMasters] masters by default.
func (c *Commands) poolCreate(ctx context.Context, r api.Pool) (api.Pool, error) {
	if err := events.CheckName(r.Pool); err != nil {
		return api.Pool{}, fault.New(fault.Usage, "pool: %w", err)
	}
	_, err := c.stateLog.Change(ctx, "create pool "+r.Pool, events.StreamPools, func(st *state.State) (events.Fact, error) {
		if st.Pools[r.Pool] != nil {
			return nil, fault.New(fault.Exists, "the pool %q exists already", r.Pool)
		}
		if err := confusable.Check(r.Pool, maps.Keys(st.Pools)); err != nil {
			return nil, err
		}
		created := &events.PoolCreated{Pool: r.Pool, At: statelog.Now()}
		if c.bus.Replicas() > 1 {
			created.Masters = api.SafeMasters
		}
		return created, nil
	})
	if err != nil {
		return api.Pool{}, err
	}
	return c.describePool(r.Pool), nil
}

// EnsurePool creates a pool unless it exists.
func (c *Commands) EnsurePool(ctx context.Context, pool string) error {
	if statelog.Get(c.stateLog, func(st *state.State) bool { return st.Pools[pool] != nil }) {
		return nil
	}
	_, err := c.poolCreate(ctx, api.Pool{Pool: pool})
	return err
}

// poolRemove removes a pool that has no directories. It first deletes the copies that were kept of removed replicas,
// then the peerings with other pools of this site, and then the pool's schedules. Each of these steps acts only if the
// pool has no other directories, so a removal that is refused changes nothing. The pool itself goes last, so an
// interrupted removal can be repeated.
func (c *Commands) poolRemove(ctx context.Context, r api.Pool) (api.Nothing, error) {
	if err := c.deleteKept(ctx, r.Pool); err != nil {
		return api.Nothing{}, err
	}
	empty := func(st *state.State, _ events.PeerAdded) bool { return st.DirectoriesIn(r.Pool) == 0 }
	if err := c.UnpairLocalPools(ctx, r.Pool, empty); err != nil {
		return api.Nothing{}, err
	}
	if err := c.removeTreeSchedules(ctx, r.Pool); err != nil {
		return api.Nothing{}, err
	}
	return api.Nothing{}, c.stateLog.ChangePool(ctx, "remove pool", r.Pool, func(st *state.State, _ *state.Pool) (events.Fact, error) {
		if clone := st.PlanCloneIn(r.Pool); clone != "" { // no list of directories shows it
			return nil, fault.New(fault.Busy, "the pool %q holds clones of drills, such as %s: see `%s`", r.Pool, clone, hints.Command("drill", "list"))
		}
		if n := st.DirectoriesIn(r.Pool); n > 0 {
			return nil, fault.New(fault.Busy, "the pool %q holds %s: remove them first", r.Pool, state.Plural(n, "directory", "directories"))
		}
		return &events.PoolRemoved{Pool: r.Pool, At: st.Trees.RemovalStamp(r.Pool, statelog.Now())}, nil
	})
}

// poolSet changes a pool's settings, and returns the pool with any warnings for the operator.
func (c *Commands) poolSet(ctx context.Context, r api.PoolSettings) (api.PoolSetReply, error) {
	if err := events.CheckName(r.Pool); err != nil {
		return api.PoolSetReply{}, fault.New(fault.Usage, "pool: %w", err)
	}
	if err := c.catchUpInstances(ctx); err != nil {
		return api.PoolSetReply{}, err
	}
	err := c.stateLog.ChangePool(ctx, "configure the pool", r.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		next := p.Settings.With(r)
		if err := st.CheckPoolSettings(r); err != nil {
			return nil, err
		}
		if next == p.Settings {
			return nil, nil
		}
		next.At = statelog.Now()
		return (*events.PoolConfigured)(&next), nil
	})
	if err != nil {
		return api.PoolSetReply{}, err
	}
	return statelog.Get(c.stateLog, func(st *state.State) api.PoolSetReply {
		return api.PoolSetReply{Pool: st.DescribePool(r.Pool), Warnings: st.PoolWarnings(r, c.bus.Replicas())}
	}), nil
}
