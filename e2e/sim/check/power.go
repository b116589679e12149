package check

import (
	"slices"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/events"
)

// What docs/internals/guarantees.md lets a power cut take, with a margin for its "about".
const (
	unflushedPeriod = 2 * 25 * time.Millisecond
	relaxedPeriod   = 150 * time.Second
	// A sync of the journal is that of a file and of its folder, and may have to wait for an earlier one.
	syncsInTurn = 4
	// steadyPeriod is for how long a node must have run undisturbed, for unflushedPeriod to apply.
	steadyPeriod = 10 * time.Second
)

func caches(h *world.Host) bool { return h.Flag("--cache") == "writeback" }

// CutPower cuts the power of some hosts, and lets each image lose what its durability allows.
func (c *Checker) CutPower(hosts []*world.Host) error {
	since := map[*world.Host]time.Time{} // zero: any write that is not flushed
	for _, h := range hosts {
		if c.world.Steady(h, steadyPeriod) {
			since[h] = c.world.Now().Add(-unflushedPeriod - syncsInTurn*h.Disk.Syncs.Longest())
		}
	}
	err := c.world.CutPower(hosts)
	time.Sleep(time.Microsecond) // guests take the last answers
	for _, im := range c.images {
		for _, h := range hosts {
			im.Revive(c.world.Now(), c.mayReturn(im, h, since[h])...)
		}
	}
	return err
}

// mayReturn returns the earlier contents that an image may have after a power cut of a host. A node has synced the writes
// before a time.
func (c *Checker) mayReturn(im *image, h *world.Host, since time.Time) []model.Content {
	if im.cachedBy[h] {
		return im.Unflushed(time.Time{})
	}
	for s := range im.directory.owners {
		switch {
		case !slices.Contains(s.Nodes, h):
		case h.Flag("--durability") == "relaxed":
			return im.During(model.Span{From: c.world.Now().Add(-relaxedPeriod)})
		case len(s.Nodes) == 1: // a cluster has synced each write that it has acknowledged
			return im.Unflushed(since)
		}
	}
	return nil
}

// noteOwners forgets the sites at which a directory is no longer primary. The caller has seen all sites agree.
func (c *Checker) noteOwners(sites []status) {
	for _, st := range sites {
		for _, row := range st.Directories {
			if row.Role != events.Master {
				delete(c.directory(row.Directory).owners, st.site)
			}
		}
	}
}
