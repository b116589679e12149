package journal

import (
	"cmp"
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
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
		c.wanting = &want{fault.New(fault.NoQuorum, "no quorum of masters: %s", cmp.Or(f.Reason, string(f.Outcome))), now}
	}
	return c
}

// evolveCluster takes a fact about the cluster of a directory.
func (c *configured) evolveCluster(id events.DirectoryID, fact events.Fact) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clusters[id] = c.clusters[id].evolve(fact, time.Now())
	c.tell(id)
	if !isClosed(c.clustered) {
		close(c.clustered)
	}
}

// heedMasters shuts or opens the gate as the quorum of a directory's masters is now.
func (g *gate) heedMasters(of copies) {
	c, _ := of.cluster()
	switch was := g.masters.Swap(c.wanting); {
	case was == c.wanting:
	case c.wanting == nil:
		g.logger.Info("the masters have a quorum again")
	default:
		g.logger.Error("writers wait, and are refused if it lasts", "error", c.wanting.why)
	}
}

// briefly bounds such a request.
func (s *Service) briefly(ctx context.Context) (context.Context, context.CancelFunc) {
	if !s.replicated() {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, s.deps.Timeouts.Announce)
}
