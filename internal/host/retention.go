package host

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
)

const (
	// pointBytes of the journal are replayed in about a second: a restore point follows after so many.
	pointBytes = 128 << 20
	// pointAgeMin is how long a layer is written to at least: each is merged with others later.
	pointAgeMin = 5 * time.Second
	// pointParts is into how many parts restore points divide the age and the room of a history at least: it
	// loses one part at a time.
	pointParts = 16
	// bookkeepingBytes of the journal are no reason for a restore point: dropping some takes entries, too.
	bookkeepingBytes = 512
	// thinning is by how much less lies between two restore points than was written since, once there are more
	// than that needs. So their number grows with the logarithm of the history's size.
	thinning = 8
)

// retention is what decides which restore points a history has.
type retention struct {
	keep   events.HistoryConfigured
	points []*store.RestorePoint // those without a name, oldest first
	head   events.Mark
	begins events.Position // the journal holds all behind it
	now    events.Instant
	layers uint64 // bytes that the points hold
	spare  uint64 // bytes that the disk can still give
	// outlived says that the newest point keeps what was removed or rolled back since.
	outlived bool
	// copying says that a sync is under way: the copy has its source's points, and no journal that leads from them.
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

// since returns how many bytes the journal has taken since a restore point.
func (r retention) since(p *store.RestorePoint) uint64 {
	return r.head.Bytes - min(p.Bytes, r.head.Bytes)
}

// bytes returns what the history takes.
func (r retention) bytes() uint64 {
	if p := r.reach(); p != nil {
		return r.since(p) + r.layers
	}
	return r.layers
}

// room returns how many bytes the history may take.
func (r retention) room() uint64 {
	disk := r.bytes() + min(r.spare, 1<<62)
	if r.keep.KeepBytes == 0 {
		return disk
	}
	return min(r.keep.KeepBytes, disk)
}

// filling reports whether the history is to give an alarm: from four fifths of its room on, and until it is below
// half of it, so that what goes for room does not end it.
func (r retention) filling(was bool) bool {
	if was {
		return len(r.points) > 0 && r.bytes() >= r.room()/2
	}
	return len(r.points) > 0 && r.bytes() >= r.room()/5*4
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
	case r.outlived && (age >= r.keep.Keep/pointParts || age >= pointAgeMin && r.bytes() >= r.room()):
		return true // the newest never goes, and no write may come
	case bytes <= bookkeepingBytes:
		return false
	}
	return bytes >= max(r.room()/pointParts, 1<<20) || age >= r.keep.Keep/pointParts || age >= pointAgeMin && bytes >= pointBytes
}

// forRoom returns how many of the oldest restore points have to go for room. Layers are taken to shrink as the
// journal does.
func (r retention) forRoom() (n int) {
	bytes, room := float64(r.bytes()), float64(r.room())
	if len(r.points) == 0 || bytes < room {
		return 0
	}
	all := float64(r.since(r.points[0]) + 1)
	for n = 1; n < len(r.points)-1 && bytes*float64(r.since(r.points[n]))/all >= room; {
		n++
	}
	return min(n, len(r.points)-1)
}

// spent returns the restore points that are to go: for room, for their age, and where they lie closer than their
// age needs and every copy can replay from the one before.
func (r retention) spent() (going []events.Position) {
	old := r.forRoom()
	for old+1 < len(r.points) && r.now.Sub(r.points[old+1].Time) >= r.keep.Keep {
		old++
	}
	if r.keep.Keep == 0 {
		old = len(r.points)
	}
	for _, p := range r.points[:old] {
		going = append(going, p.Position)
	}
	for before, i := old, old+1; i+1 < len(r.points); i++ {
		older, newer := r.points[before], r.points[i+1]
		gap := newer.Bytes - min(older.Bytes, newer.Bytes)
		needed := r.points[i].Restored || r.startsIn(r.points[i-1].Position, r.points[i].Position)
		if needed || gap > min(r.since(newer), r.room())/thinning || newer.Time.Sub(older.Time) > r.keep.Keep/thinning {
			before = i
			continue
		}
		going = append(going, r.points[i].Position)
	}
	return going
}

// keptFrom says what the journal of a copy is to keep for its history: see [applier.Config]. A restore has all that
// it needs kept.
func keptFrom(r *store.Store) (from events.Position, room uint64) {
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
