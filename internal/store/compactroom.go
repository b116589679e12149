package store

import (
	"math"

	"tidemark/internal/base/diskspace"
)

// Disk is the disk that a replica's files lie on, as far as compaction needs to know it.
type Disk interface {
	// Room returns an error while nothing more may be written for a use.
	Room(u diskspace.Use) error
	// SpareBackground returns how many bytes background work could still add.
	SpareBackground() uint64
	// Wrote counts bytes that were added.
	Wrote(bytes int)
}

// KeepWithin makes [Compactor.Compact] and [Compactor.Merge] respect the reserve of a disk. It is called before them.
func (c *Compactor) KeepWithin(disk Disk) { c.disk = disk }

// room is what the disk allows one step of compaction.
type room struct {
	spare  uint64 // bytes that may be added for good
	merges bool   // a merge that frees what it copies may take a step
}

// room asks the disk. That can take a moment, so applying is not held.
func (c *Compactor) room() room {
	if c.disk == nil {
		return room{math.MaxUint64, true}
	}
	return room{c.disk.SpareBackground(), c.disk.Room(diskspace.Release) == nil}
}

// grows reports whether the work adds what it copies to the disk for good: nothing is freed in a file that is
// shared, or that other images show.
func (w work) grows() bool { return w.lower == nil || w.lower.shared() || w.upper.shared() }

// fitsMerge reports whether a merge may take a step. One that grows has to fit as a whole, because it cannot be undone.
func (r room) fitsMerge(w work) bool {
	return r.merges && (!w.grows() || min(w.lower.used, w.upper.used)*BlockSize <= r.spare)
}

// fitsPull reports whether compaction may pull a step into the lowest layer of a flattened image. Nobody waits for
// that, so it begins only if all of it fits, and is undone if others use up the room meanwhile. applying is held.
func (c *Compactor) fitsPull(img *Image, r room) bool {
	l := img.root()
	if !l.plan.measured { // once: it looks at every object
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
