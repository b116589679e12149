package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// RetainedPoints returns the points of a directory that the site's running nodes retain, by time. With an error it still
// returns those that it has found. A node that hangs uses up only half of the caller's time.
func (c *Client) RetainedPoints(ctx context.Context, d api.Directory) ([]api.RetainedPoint, error) {
	site, err := api.SiteInfo.Call(ctx, c, api.Nothing{})
	if err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	var nodes []string
	for _, i := range site.Instances {
		if i.Service == events.ServiceReplayer {
			nodes = append(nodes, i.Node)
		}
	}
	for _, old := range d.OldCopies { // so that a node which is down is named
		nodes = append(nodes, old.Node)
	}
	nodes = slices.Compact(slices.Sorted(slices.Values(nodes)))
	replies, errs := make([][]api.RetainedPoint, len(nodes)), make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() { replies[i], errs[i] = c.retainedAt(ctx, node, d.ID) })
	}
	calls.Wait()
	points := slices.Concat(replies...)
	sortByTime(points)
	return points, cmp.Or(errs...)
}

// retainedAt is [Client.RetainedPoints] for one node.
func (c *Client) retainedAt(ctx context.Context, node string, id events.DirectoryID) (points []api.RetainedPoint, _ error) {
	for request := (api.VaultRequest{Directory: id}); ; {
		reply, err := api.VaultList.At(node).Call(ctx, api.ToSite(c.bus.Conn()), request)
		points = append(points, reply.Points...)
		switch {
		case err != nil:
			return points, fmt.Errorf("node %s does not say what it retains: %w", node, err)
		case reply.More && len(reply.Points) > 0:
			request.Vault, request.After = points[len(points)-1].Number, points[len(points)-1].Position
		case len(reply.Errors) > 0:
			return points, errors.New(reply.Errors[0])
		default:
			return points, nil
		}
	}
}

// sortByTime sorts points that are in order within each vault. A mark without a time counts as of its vault's first point
// with one. So a later vault, whose content a resync may have brought, never comes before an earlier one.
func sortByTime(points []api.RetainedPoint) {
	first := map[api.VaultID]events.Instant{}
	for _, p := range points {
		first[p.VaultID] = cmp.Or(first[p.VaultID], p.Time)
	}
	slices.SortStableFunc(points, func(a, b api.RetainedPoint) int {
		return cmp.Compare(cmp.Or(a.Time, first[a.VaultID]), cmp.Or(b.Time, first[b.VaultID]))
	})
}
