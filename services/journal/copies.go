package journal

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/services/journal/internal/writer"
)

// copies answers questions about one directory's copies at the nodes of this site, as far as this node knows them.
type copies struct {
	overrides *overrides
	clients   *host.Clients
	site      string // UUID of this site
	id        events.DirectoryID
}

// cluster returns policy's view of the copies, and a channel that is closed when it may have changed.
func (c copies) cluster() (cluster, <-chan struct{}) {
	known := c.overrides
	known.mu.Lock()
	defer known.mu.Unlock()
	return known.clusters[c.id], known.changedLocked(c.id)
}

// configured reports whether the directory has a cluster configuration.
func (c copies) configured() bool {
	now, _ := c.cluster()
	return now.configured
}

// outage returns nil while the masters have a quorum.
func (c copies) outage() *writer.Outage {
	now, _ := c.cluster()
	return now.outage
}

// severalMasters reports whether another copy can take the owner's place.
func (c copies) severalMasters() bool {
	now, _ := c.cluster()
	return now.masters > 1
}

// include reports whether a client of the journal is one of the copies, which includes a former owner. Unlike a
// replica, such a copy is reported on by policy and repairs itself.
func (c copies) include(f events.PositionCommitted) bool {
	return f.Site == c.site && c.configured()
}

// checkEmptyStart refuses to create an empty copy if other masters may have the directory's data.
func (c copies) checkEmptyStart(ctx context.Context) error {
	if err := c.overrides.await(ctx); err != nil {
		return err
	}
	holds := func(f events.PositionCommitted) bool { return f.Mark.Position > 0 }
	if !c.severalMasters() || !slices.ContainsFunc(c.clients.Of(c.id), holds) {
		return nil
	}
	return absentError{fault.New(fault.NotReady, "this node has no copy of it, and creates none: another master has to open it; bring back a node that has its files")}
}
