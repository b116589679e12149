package command

import (
	"context"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// mirrorDefaultsSet records the mirror settings that new directories at and below a path start with.
func (c *Commands) mirrorDefaultsSet(ctx context.Context, r api.MirrorSettings) (_ api.Nothing, err error) {
	r.DirectoryName, err = state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Nothing{}, err
	}
	if err := checkSettings(r); err != nil {
		return api.Nothing{}, err
	}
	if err := c.catchUpInstances(ctx); err != nil {
		return api.Nothing{}, err
	}
	err = c.stateLog.ChangePool(ctx, "set defaults in pool", r.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		return st.SetMirrorDefaults(p, r, statelog.Now())
	})
	return api.Nothing{}, err
}

func (c *Commands) mirrorDefaultsList(ctx context.Context, r api.PoolFilter) ([]api.MirrorSettings, error) {
	return statelog.Query(ctx, c.stateLog, func(st *state.State) ([]api.MirrorSettings, error) { return st.MirrorDefaultsList(r.Pool) })
}

func (c *Commands) mirrorDefaultsRemove(ctx context.Context, r events.DirectoryName) (api.Nothing, error) {
	root, err := state.CheckName(r)
	if err != nil {
		return api.Nothing{}, err
	}
	err = c.stateLog.ChangePool(ctx, "remove defaults in pool", root.Pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
		return p.RemoveMirrorDefaults(root, statelog.Now())
	})
	return api.Nothing{}, err
}
