package command

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// mirrorPlacement changes how replicas are spread over the site's nodes, and returns the resulting settings.
func (c *Commands) mirrorPlacement(ctx context.Context, r api.PlacementSettings) (api.Placement, error) {
	if err := checkPlacement(r); err != nil {
		return api.Placement{}, err
	}
	_, err := c.stateLog.Change(ctx, "configure the placement of replicas", events.StreamPools, func(st *state.State) (events.Fact, error) {
		next := st.Placement.With(r)
		if next == st.Placement {
			return nil, nil
		}
		return &events.PlacementConfigured{Throttle: next.Throttle, By: next.By, At: statelog.Now()}, nil
	})
	if err != nil {
		return api.Placement{}, err
	}
	syncs, err := c.limitFirstSyncs(ctx, r.FirstSyncs)
	if err != nil {
		return api.Placement{}, err
	}
	p := statelog.Get(c.stateLog, func(st *state.State) state.Placement { return st.Placement })
	return api.Placement{Throttle: max(p.Throttle, 0).Seconds(), By: p.By, FirstSyncs: syncs}, nil
}

// limitFirstSyncs sets the limit on concurrent first syncs if wanted is not nil, and returns the limit. Only replayers
// use it, so it is read from the log on demand instead of being folded.
func (c *Commands) limitFirstSyncs(ctx context.Context, wanted *int) (int, error) {
	limit := events.FirstSyncsDefault
	m, err := c.bus.Last(ctx, events.StreamPools, (&events.FirstSyncsBounded{}).Subject())
	if err != nil && !errors.Is(err, bus.ErrNotFound) {
		return 0, fault.New(statelog.CodeOf(err), "read how many first syncs there may be at a time: %w", err)
	}
	if fact, err := events.Unmarshal(m.Data); err == nil {
		if f, ok := fact.(*events.FirstSyncsBounded); ok {
			limit = f.Most
		}
	}
	if wanted == nil || *wanted == limit {
		return limit, nil
	}
	_, err = c.stateLog.Change(ctx, "bound first syncs", events.StreamPools, func(*state.State) (events.Fact, error) {
		return &events.FirstSyncsBounded{Most: *wanted, At: statelog.Now()}, nil
	})
	return *wanted, err
}

func checkPlacement(r api.PlacementSettings) error {
	if r.Throttle != nil && (*r.Throttle < 0 || *r.Throttle > api.SettingMax) {
		return fault.New(fault.Usage, "throttle %s: it is from 0s to %s", *r.Throttle, time.Duration(api.SettingMax))
	}
	if n := r.FirstSyncs; n != nil && (*n < 1 || *n > api.FirstSyncsMax) {
		return fault.New(fault.Usage, "first syncs at a time: %d; it is from 1 to %d", *n, api.FirstSyncsMax)
	}
	if r.By == nil {
		return nil
	}
	switch *r.By {
	case events.BalanceCount, events.BalanceSize, events.BalanceWrites:
		return nil
	}
	return fault.New(fault.Usage, "directories are spread by count, size or writes, not by %q", *r.By)
}

// mirrorDiscard requests that a node delete the copy that it retained when a replica moved away. The request is durable
// before the node gets it, and is not repeated if the node dies or refuses.
func (c *Commands) mirrorDiscard(ctx context.Context, r api.Discard) (api.Directory, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Directory{}, err
	}
	if err := events.CheckName(r.Node); err != nil {
		return api.Directory{}, fault.New(fault.Usage, "node: %w", err)
	}
	operation, err := site.NewID()
	if err != nil {
		return api.Directory{}, err
	}
	var id events.DirectoryID
	_, err = c.stateLog.Change(ctx, "discard the copy of "+name.String()+" at node "+r.Node, events.StreamNotifications, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		id = d.ID
		return st.DiscardRequest(id, r.Node, statelog.Now(), operation)
	})
	if err != nil {
		return api.Directory{}, err
	}
	return c.awaitDiscarded(ctx, id, name, r.Node, operation)
}

// awaitDiscarded waits until the node has answered or is gone.
func (c *Commands) awaitDiscarded(ctx context.Context, id events.DirectoryID, name events.DirectoryName, node, operation string) (api.Directory, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Role)
	defer cancel()
	var refused error
	err := c.stateLog.Await(ctx, func(st *state.State) bool {
		a := st.Assignments[id]
		if a == nil {
			return true
		}
		if a.DiscardFailure != nil && a.DiscardFailure.Assignment.Operation == operation {
			refused = fault.New(a.DiscardFailure.Code, "the copy of %s at node %s stays: %s", name, node, a.DiscardFailure.Message)
		}
		_, pending := a.Owner.Pending[operation]
		return !pending
	})
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return api.Directory{}, fault.New(fault.Timeout, "node %s was asked to delete its copy of %s, and has not answered yet", node, name)
	case err != nil:
		return api.Directory{}, err
	case refused != nil:
		return api.Directory{}, refused
	}
	return c.describeIfKnown(id, name)
}
