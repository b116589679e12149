package journal

import (
	"cmp"
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/services/journal/internal/writer"
)

// cluster is what policy has published about a directory's copies at this site.
type cluster struct {
	configured bool // the directory has a cluster configuration
	masters    int
	outage     *writer.Outage // nil while the masters have a quorum
}

// evolve returns the cluster after a fact that was received at now.
func (c cluster) evolve(fact events.Fact, now time.Time) cluster {
	switch f := fact.(type) {
	case *events.ClusterConfigured:
		c.configured, c.masters = true, f.Masters
	case *events.QuorumChanged:
		if f.Outcome == events.OutcomeAgreed {
			c.outage = nil
			break
		}
		if c.outage != nil { // a new reason does not restart the timeout
			now = c.outage.Since
		}
		c.outage = &writer.Outage{Cause: fault.New(fault.NoQuorum, "no quorum of masters: %s", cmp.Or(f.Reason, string(f.Outcome))), Since: now}
	}
	return c
}

// evolveCluster applies a fact about the cluster of a directory.
func (c *overrides) evolveCluster(id events.DirectoryID, fact events.Fact) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clusters[id] = c.clusters[id].evolve(fact, time.Now())
	c.notifyLocked(id)
	if !wait.Fired(c.clustered) {
		close(c.clustered)
	}
}

// withAnnounceTimeout bounds a request to a replicated log, which may lack a quorum.
func (e *environment) withAnnounceTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if !e.replicated() {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, e.deps.Timeouts.Announce)
}

// replicated reports whether several servers store the site's logs.
func (e *environment) replicated() bool { return e.deps.Bus.Replicas() > 1 }
