package journal

import (
	"cmp"
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// cluster is what policy has said of a directory's copies at this site.
type cluster struct {
	configured bool // they were set at all
	masters    int
	wanting    *want // the masters' quorum; nil while it is there
}

// evolve returns the cluster after a fact that was heard now.
func (c cluster) evolve(fact events.Fact, now time.Time) cluster {
	switch f := fact.(type) {
	case *events.ClusterConfigured:
		c.configured, c.masters = true, f.Masters
	case *events.QuorumChanged:
		if f.Outcome == events.OutcomeAgreed {
			c.wanting = nil
			break
		}
		if c.wanting != nil { // another reason is no reason to wait anew
			now = c.wanting.since
		}
		c.wanting = &want{why: fault.New(fault.NoQuorum, "no quorum of masters: %s", cmp.Or(f.Reason, string(f.Outcome))), since: now}
	}
	return c
}

// evolveCluster takes a fact about the cluster of a directory.
func (c *configured) evolveCluster(id events.DirectoryID, fact events.Fact) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clusters[id] = c.clusters[id].evolve(fact, time.Now())
	c.tell(id)
	if !wait.Fired(c.clustered) {
		close(c.clustered)
	}
}

// briefly bounds such a request.
func (e *environment) briefly(ctx context.Context) (context.Context, context.CancelFunc) {
	if !e.replicated() {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, e.deps.Timeouts.Announce)
}

// replicated reports whether the site's logs are kept by several servers.
func (e *environment) replicated() bool { return e.deps.Bus.Replicas() > 1 }
