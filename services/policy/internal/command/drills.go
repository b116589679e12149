package command

import (
	"context"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

func (c *Commands) changeDrills(ctx context.Context, decide func(*state.State) (events.Fact, error)) (api.Nothing, error) {
	_, err := c.stateLog.Change(ctx, "record a step of a drill", events.StreamDirectories, decide)
	return api.Nothing{}, err
}

func (c *Commands) drillBegin(ctx context.Context, r api.DrillBeginRequest) (api.Nothing, error) {
	return c.changeDrills(ctx, func(st *state.State) (events.Fact, error) { return st.BeginDrill(r, statelog.Now()) })
}

func (c *Commands) drillEnd(ctx context.Context, r api.DrillEndRequest) (api.Nothing, error) {
	return c.changeDrills(ctx, func(st *state.State) (events.Fact, error) { return st.EndDrill(r, statelog.Now()) })
}

func (c *Commands) drillForget(ctx context.Context, r api.DrillForgetRequest) (api.Nothing, error) {
	return c.changeDrills(ctx, func(st *state.State) (events.Fact, error) { return st.ForgetDrills(r.Plan, statelog.Now()), nil })
}

func (c *Commands) drillRemove(ctx context.Context, r api.DrillRemoveRequest) (api.Nothing, error) {
	return c.changeDrills(ctx, func(st *state.State) (events.Fact, error) { return st.RemoveDrillClone(r, statelog.Now()) })
}

// drillClone creates a clone of a directory for the drill of a recovery plan, and describes the clone. It does not wait
// until the clone is built.
func (c *Commands) drillClone(ctx context.Context, r api.DrillCloneRequest) (api.Directory, error) {
	random, err := site.NewID()
	if err != nil {
		return api.Directory{}, err
	}
	id := events.DirectoryID(random)
	var name events.DirectoryName
	_, err = c.changeDrills(ctx, func(st *state.State) (events.Fact, error) {
		f, err := st.CloneForDrill(r, id, statelog.Now())
		if err != nil {
			return nil, err
		}
		name = events.DirectoryName{Pool: f.Pool, Path: f.Path}
		return f, nil
	})
	if err != nil {
		return api.Directory{}, err
	}
	return c.describeIfKnown(id, name)
}
