package volume

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// placementTimeout bounds the wait for a copy that no node has begun. A node may run, and yet be unable to take one.
const placementTimeout = 10 * time.Second

// masterCount counts the masters of a directory.
type masterCount struct{ wanted, complete, filling, faulty int }

func countMasters(c *api.Cluster) (n masterCount) {
	if c == nil {
		return n
	}
	n.wanted = c.Masters
	for _, m := range c.Nodes {
		switch {
		case m.Role != events.Master, m.State == api.MemberGone:
		case m.State == api.MemberHealthy:
			n.complete++
		case m.State == api.MemberFaulty:
			n.faulty++
		default:
			n.filling++
		}
	}
	return n
}

// mayGrow reports whether waiting can bring a master that is missing, if so many nodes can have a copy.
func (n masterCount) mayGrow(nodes int) bool {
	if n.complete >= n.wanted {
		return false
	}
	canPlaceAnother := n.complete+n.faulty < min(n.wanted, nodes)
	return n.filling > 0 || canPlaceAnother
}

// awaitCopies waits until the directory has its masters, so that the volume survives its node from the first write on.
// It does not wait for a node that is down or a copy that has failed: those are conditions of the site.
func (c creation) awaitCopies(ctx context.Context, d directory) error {
	n, err := d.countMasters(ctx)
	if err != nil || n.complete >= n.wanted {
		return err
	}
	// A group that is in use and has most of its masters is not waited for, because the repair of one copy can take hours.
	if c.Group != "" && n.complete > n.wanted/2 {
		if used, err := d.hasVolume(ctx, isDraftName); err != nil || used {
			return err
		}
	}
	if err := d.setMetadata(ctx, c.draft, keyAwaited, time.Now().UTC().Format(time.RFC3339)); err != nil {
		return err
	}

	nodes, err := c.site.countNodes(ctx)
	lastFilling := time.Now()
	for err == nil && n.mayGrow(nodes) && wait.Sleep(ctx, pollInterval) {
		if n.filling > 0 {
			lastFilling = time.Now()
		} else if time.Since(lastFilling) > placementTimeout {
			return nil
		}
		n, err = d.countMasters(ctx)
	}
	if ctx.Err() != nil {
		return fault.New(fault.Timeout, "the copies of %s are still being filled: repeat the request to wait for them, and see `tidemark cluster status %s`",
			c.id, d.name)
	}
	return err
}

func (d directory) countMasters(ctx context.Context) (masterCount, error) {
	now, err := api.DirectoryResolve.Call(ctx, policy(d.nc), d.name)
	nameHasPassed := err == nil && now.ID != d.id // to another directory
	if fault.CodeOf(err) == fault.NotFound || nameHasPassed {
		err = fault.New(fault.NotFound, "directory %s %w", d.name, errRemoved)
	}
	return countMasters(now.Cluster), err
}

// countNodes counts the nodes that run the service which hosts standbys.
func (s *Site) countNodes(ctx context.Context) (nodes int, _ error) {
	site, err := api.SiteInfo.Call(ctx, policy(s.nc), api.Nothing{})
	return lists.Count(site.Instances, func(i api.Instance) bool { return i.Service == events.ServiceReplayer }), err
}
