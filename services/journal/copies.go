package journal

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
)

// copies are those of one directory at the nodes of this site, as far as this node has heard of them.
type copies struct {
	known   *configured
	clients *host.Clients
	site    string // UUID of this site
	id      events.DirectoryID
}

// cluster returns what policy has said of them, and what is closed when that may have changed.
func (c copies) cluster() (cluster, <-chan struct{}) {
	known := c.known
	known.mu.Lock()
	defer known.mu.Unlock()
	return known.clusters[c.id], known.change(c.id)
}

// configured reports whether they were set at all.
func (c copies) configured() bool {
	now, _ := c.cluster()
	return now.configured
}

// outage returns nil while the masters have a quorum.
func (c copies) outage() *want {
	now, _ := c.cluster()
	return now.wanting
}

// severalMasters reports whether another copy can take the owner's place.
func (c copies) severalMasters() bool {
	now, _ := c.cluster()
	return now.masters > 1
}

// include reports whether a client of the journal is one of them, a former owner too. It is no replica: policy
// tells of it, and it mends itself.
func (c copies) include(f events.PositionCommitted) bool {
	return f.Site == c.site && c.configured()
}

// mayBeginEmpty refuses to begin with nothing where other masters may have what the directory holds.
func (c copies) mayBeginEmpty(ctx context.Context) error {
	if err := c.known.await(ctx); err != nil {
		return err
	}
	holds := func(f events.PositionCommitted) bool { return f.Mark.Position > 0 }
	if !c.severalMasters() || !slices.ContainsFunc(c.clients.Of(c.id), holds) {
		return nil
	}
	return absent{fault.New(fault.NotReady, "this node has no copy of it, and creates none: another master has to open it; bring back a node that has its files")}
}
