package admin

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// RemovedReplicas lists the replicas of a scope that were removed, and whose copies are kept.
func (c *Client) RemovedReplicas(ctx context.Context, s Scope) ([]api.Directory, error) {
	all, err := api.DirectoryList.Call(ctx, c, api.PoolFilter{Pool: s.Pool, Removed: true})
	outsideScope := func(d api.Directory) bool { return !s.Has(events.DirectoryName{Pool: d.Pool, Path: d.Path}) }
	return slices.DeleteFunc(all, outsideScope), err
}
