package host

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
)

const (
	// pointBytes is the journal size between restore points. It is replayed in about a second.
	pointBytes = 128 << 20
	// pointIntervalMin is the minimum time between restore points. Each adds a layer that must be merged later.
	pointIntervalMin = 5 * time.Second
	// pointParts is the minimum number of parts into which restore points divide a history's age and space limits. The
	// history loses one part at a time.
	pointParts = 16
	// bookkeepingBytes is the journal growth that does not justify a restore point: dropping points logs entries too.
	bookkeepingBytes = 512
	// thinning controls how older restore points are thinned out: the gap between two may grow to 1/thinning of what was
	// written since. Their number therefore grows with the logarithm of the history's size.
	thinning = 8
)

// retention is the input for deciding which restore points a history has.
type retention struct {
	keep   events.HistoryConfigured
	points []*store.RestorePoint // those without a name, oldest first
	head   events.Mark
	begins events.Position // the journal has every entry after it
	now    events.Instant
	layers uint64 // bytes that the points hold
	spare  uint64 // bytes that the disk can still spare
	// outlived is set if the newest point retains data that was removed or rolled back since.
	outlived bool
	// copying is set during a sync. The copy then has its source's points, but no journal to replay from them.
	copying bool
	// followers are the [retention.start] of the copies at other sites, each of which has a journal of its own.
	followers []events.Position
}

func unnamed(points []*store.RestorePoint) []*store.RestorePoint {
	return slices.DeleteFunc(slices.Clone(points), func(p *store.RestorePoint) bool { return p.Name != "" })
}

// reach returns the oldest restore point from which the journal leads to the present, nil if there is none.
func (r retention) reach() *store.RestorePoint {
	if i := slices.IndexFunc(r.points, func(p *store.RestorePoint) bool { return !p.Partial && p.Position > r.begins }); i >= 0 && !r.copying {
		return r.points[i]
	}
	return nil
}

// start returns the position after which the copy's first usable restore point lies, or will.
func (r retention) start() events.Position {
	if i := slices.Index(r.points, r.reach()); i > 0 {
		return max(r.begins, r.points[i-1].Position)
	}
	return r.begins
}

// startsIn reports whether some copy's start lies in [from, to): it can replay from a restore point at to, and not
// from one at from.
func (r retention) startsIn(from, to events.Position) bool {
	within := func(start events.Position) bool { return from <= start && start < to }
	return within(r.start()) || slices.ContainsFunc(r.followers, within)
}

// since returns how many bytes were logged after a restore point.
func (r retention) since(p *store.RestorePoint) uint64 {
	return r.head.Bytes - min(p.Bytes, r.head.Bytes)
}

// bytes returns the size of the history.
func (r retention) bytes() uint64 {
	if p := r.reach(); p != nil {
		return r.since(p) + r.layers
	}
	return r.layers
}

// capacity returns how many bytes the history may take.
func (r retention) capacity() uint64 {
	disk := r.bytes() + min(r.spare, 1<<62)
	if r.keep.KeepBytes == 0 {
		return disk
	}
	return min(r.keep.KeepBytes, disk)
}

// filling reports whether the space alarm is on. It starts at four fifths of the capacity and ends below half, so that
// dropping points for space does not clear it.
func (r retention) filling(was bool) bool {
	if was {
		return len(r.points) > 0 && r.bytes() >= r.capacity()/2
	}
	return len(r.points) > 0 && r.bytes() >= r.capacity()/5*4
}

// due reports whether a restore point is to be set now.
func (r retention) due() bool {
	if r.keep.Keep == 0 {
		return false
	}
	if len(r.points) == 0 {
		return true
	}
	last := r.points[len(r.points)-1]
	age, bytes := r.now.Sub(last.Time), r.since(last)
	switch {
	case last.Position <= r.begins, r.startsIn(last.Position, r.head.Position+1):
		return true
	case r.outlived && (age >= r.keep.Keep/pointParts || age >= pointIntervalMin && r.bytes() >= r.capacity()):
		return true // the newest point is never dropped, and there may be no further write
	case bytes <= bookkeepingBytes:
		return false
	}
	return bytes >= max(r.capacity()/pointParts, 1<<20) || age >= r.keep.Keep/pointParts || age >= pointIntervalMin && bytes >= pointBytes
}

// overCapacity returns how many of the oldest restore points must be dropped for space. It assumes that layers shrink
// in proportion to the journal.
func (r retention) overCapacity() (n int) {
	bytes, capacity := float64(r.bytes()), float64(r.capacity())
	if len(r.points) == 0 || bytes < capacity {
		return 0
	}
	all := float64(r.since(r.points[0]) + 1)
	for n = 1; n < len(r.points)-1 && bytes*float64(r.since(r.points[n]))/all >= capacity; {
		n++
	}
	return min(n, len(r.points)-1)
}

// obsolete returns the restore points to drop: for space, for age, and where they are denser than their age requires
// and every copy can replay from the previous one.
func (r retention) obsolete() (drop []events.Position) {
	old := r.overCapacity()
	for old+1 < len(r.points) && r.now.Sub(r.points[old+1].Time) >= r.keep.Keep {
		old++
	}
	if r.keep.Keep == 0 {
		old = len(r.points)
	}
	for _, p := range r.points[:old] {
		drop = append(drop, p.Position)
	}
	for before, i := old, old+1; i+1 < len(r.points); i++ {
		older, newer := r.points[before], r.points[i+1]
		gap := newer.Bytes - min(older.Bytes, newer.Bytes)
		needed := r.points[i].Restored || r.startsIn(r.points[i-1].Position, r.points[i].Position)
		if needed || gap > min(r.since(newer), r.capacity())/thinning || newer.Time.Sub(older.Time) > r.keep.Keep/thinning {
			before = i
			continue
		}
		drop = append(drop, r.points[i].Position)
	}
	return drop
}

// keptFrom returns what a copy's journal must retain for its history; see [applier.Config]. Everything that a running
// restore needs is retained, without a limit.
func keptFrom(r *store.Store) (from events.Position, bytesMax uint64) {
	keep, points, _ := r.Past().Points()
	if i := slices.IndexFunc(points, func(p *store.RestorePoint) bool { return p.Name == "" }); i >= 0 {
		from = points[i].Position
	}
	if job, ok := r.Jobs().Find(store.Job.Restores); ok {
		if base := pointBefore(r, job.Intent.Moment); base != nil && base.Position < job.Intent.Moment {
			return min(from, base.Position), 0
		}
	}
	return from, keep.KeepBytes
}

// pointBefore returns the restore point from which a position is reached, nil if there is none.
func pointBefore(r *store.Store, position events.Position) *store.RestorePoint {
	return r.Past().Find(func(p *store.RestorePoint) bool { return p.Position <= position && !p.Partial })
}
