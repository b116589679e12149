package journal

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/space"
)

// copyLagBytes is how far a copy at this site may be behind a journal that has no bound.
const copyLagBytes = 4 << 30

// isCopy reports whether a client of the journal is another node of the directory's cluster, a former owner too.
// It is no replica: policy tells of it, and it mends itself.
func (d *directory) isCopy(f events.PositionCommitted) bool {
	c, _ := d.cluster()
	return c.configured && f.Site == d.service.deps.Node.Site.UUID
}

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
	d, head, now := c.life.directory, c.life.Tail.Marks().Logged, c.now()
	_, bound := c.life.Journal.Size()
	lag := copyLag{bytes: head.Bytes - min(head.Bytes, f.Mark.Bytes), bound: bound}
	lag.crowded = c.stood[f.Client] == f.Mark.Position && d.service.deps.Bus.Room(space.Data) != nil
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
