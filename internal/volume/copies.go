package volume

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// placementTimeout bounds the wait for a copy that no node has begun. A node may run, and yet be unable to take one.
const placementTimeout = 10 * time.Second

// masterCount counts the masters of a directory.
type masterCount struct{ wanted, complete, filling, faulty int }

// countMasters counts the master copies of a directory by their state. A master whose node is gone is not counted.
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

// mayGrow reports whether the directory has too few complete master copies, and waiting can give it another. nodes is
// the number of nodes that can hold a copy.
func (n masterCount) mayGrow(nodes int) bool {
	if n.complete >= n.wanted {
		return false
	}
	canPlaceAnother := n.complete+n.faulty < min(n.wanted, nodes)
	return n.filling > 0 || canPlaceAnother
}

// awaitCopies waits until the directory of a new volume has the wanted number of complete master copies, so that the
// volume survives the loss of a node from its first write on. It does not wait for a node that is down or for a copy
// that has failed, because those are problems of the site and not of this volume.
func (c creation) awaitCopies(ctx context.Context, d directory) error {
	n, err := d.countMasters(ctx)
	if err != nil || n.complete >= n.wanted {
		return err
	}
	// The volumes of a group share a directory. If that directory has a finished volume and most of its masters, do not
	// wait, because the repair of one copy can take hours.
	if c.Group != "" && n.complete > n.wanted/2 {
		if used, err := d.hasVolume(ctx, isDraftName); err != nil || used {
			return err
		}
	}
	// The time on the unfinished image tells a later call that this attempt is recent enough to be resumed.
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
		return fault.New(fault.Timeout, "the copies of %s are still being filled: repeat the request to wait for them, and see `%s`",
			c.id, hints.Command("cluster", "status", d.name.String()))
	}
	return err
}

// countMasters asks the policy service for the states of the directory's master copies, and counts them.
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
