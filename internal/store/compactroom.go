package store

import (
	"math"

	"tidemark/internal/base/diskspace"
)

// Disk is the space accounting of the disk that holds a store's files.
type Disk interface {
	// Room returns an error while no more may be written for a use.
	Room(u diskspace.Use) error
	// SpareBackground returns how many bytes background work could still add.
	SpareBackground() uint64
	// Wrote accounts for added bytes.
	Wrote(bytes int)
}

// KeepWithin makes [Compactor.Compact] and [Compactor.Merge] respect the reserve of a disk. Call it before them.
func (c *Compactor) KeepWithin(disk Disk) { c.disk = disk }

// spaceBudget is the disk space available to one step of compaction.
type room struct {
	spare  uint64 // bytes that may be added permanently
	merges bool   // a merge that frees what it copies may take a step
}

// budget queries the disk. That can block, so applying is not held.
func (c *Compactor) room() room {
	if c.disk == nil {
		return room{math.MaxUint64, true}
	}
	return room{c.disk.SpareBackground(), c.disk.Room(diskspace.Release) == nil}
}

// grows reports whether the work permanently adds the copied data to the disk. Nothing is freed in a file that is
// shared, or that other images use.
func (w work) grows() bool { return w.lower == nil || w.lower.shared() || w.upper.shared() }

// fitsMerge reports whether a merge may take a step. A merge that grows must fit entirely, because it cannot be undone.
func (r room) fitsMerge(w work) bool {
	return r.merges && (!w.grows() || min(w.lower.used, w.upper.used)*BlockSize <= r.spare)
}

// fitsPull reports whether compaction may pull a step into the lowest layer of a flattened image. The pull is not
// urgent, so it begins only if all of it fits, and is undone if other writers use up the space meanwhile. applying is
// held.
func (c *Compactor) fitsPull(img *Image, r room) bool {
	l := img.root()
	if !l.plan.measured { // only once, because it visits every object
		l.plan = pullPlan{bytes: l.borrowed(nil), measured: true}
	}
	switch {
	case !l.plan.begun:
		return l.plan.bytes <= r.spare
	case r.spare == 0:
		l.plan = pullPlan{}
		c.jobs.noteSurplus(surplus{Image: img.id})
		return false
	}
	return true
}

// Used returns how many bytes of data the layers have.
func (c *Compactor) Used() (bytes uint64) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	for _, l := range c.layers.byID {
		bytes += l.used * BlockSize
	}
	return bytes
}
