package journal

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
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

// copyLagBytes is how far a copy at this site may be behind a journal that has no bound.
const copyLagBytes = 4 << 30

// copyLag is how a copy at this site stands to the journal.
type copyLag struct {
	bytes uint64 // behind the head
	bound uint64 // of the journal; zero: none
	// crowded says that a disk has no room, and that the copy has stood still since the last look.
	crowded bool
}

// burdens reports whether the journal cannot go on waiting for the copy without making writers wait. What is set
// for replicas does not count: no write is to wait for a copy.
func (c copyLag) burdens() bool {
	return c.bytes > cmp.Or(c.bound/2, copyLagBytes) || c.crowded && c.bytes > 0
}

// lookAtCopy has the journal stop waiting for a copy that has burdened it for longer than a burst does. Until then
// it reports that the journal is to grow beyond its bound.
func (c *clientCare) lookAtCopy(ctx context.Context, f events.PositionCommitted) (stretch bool, err error) {
	d, head, now := c.res, c.Tail.Marks().Logged, c.now()
	_, bound := c.Journal.Size()
	lag := copyLag{bytes: head.Bytes - min(head.Bytes, f.Mark.Bytes), bound: bound}
	lag.crowded = c.stood[f.Client] == f.Mark.Position && d.deps.Bus.Room(diskspace.Data) != nil
	c.stood[f.Client] = f.Mark.Position
	if f.State == events.ClientDisconnected || !lag.burdens() {
		delete(c.over, f.Client)
		return false, nil
	}
	since := cmp.Or(c.over[f.Client], now)
	c.over[f.Client] = since
	if now.Sub(since) < c.limits.grace {
		return true, nil
	}
	if err := c.letGo(ctx, f); err != nil {
		return true, err
	}
	d.dir.Log.Error("the journal does not wait for a copy any more", "client", f.Client,
		"detail", fmt.Sprintf("it is %s behind after %s, and will be synced again", mebibytes(lag.bytes), now.Sub(since).Round(time.Second)))
	return false, nil
}
