package store

import (
	"cmp"
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// keySchedules is the record of the [ScheduleTable], in JSON. It is missing while the table is empty.
const keySchedules = "schedules"

// Schedule is a schedule of the directory.
type Schedule struct {
	Name     string                  `json:"name"`
	Settings events.ScheduleSettings `json:"settings"`
	// Tree and Site are as in [events.ScheduleSet].
	Tree string `json:"tree,omitempty"`
	Site string `json:"site,omitempty"`
	// Done is the last time that the schedule has run for, or else the time since which it applies.
	Done events.Instant `json:"done"`
}

// ScheduledSnapshot is a snapshot of the directory that a schedule has taken.
type ScheduledSnapshot struct {
	Schedule string         `json:"schedule"`
	Name     string         `json:"name"`
	Due      events.Instant `json:"due"`     // as in [events.ScheduleRan]
	Created  events.Instant `json:"created"` // when its entry was published
	// IDs are the snapshots of its images, in ascending order, that were neither removed nor renamed. There is at least one.
	IDs []events.SnapshotID `json:"ids"`
}

// ScheduleTable has a directory's schedules and their snapshots. Snapshots stay in it when their schedule is removed, so
// that a later schedule of that name takes them over. Its slices are replaced, never modified.
type ScheduleTable struct {
	Schedules []Schedule          `json:"schedules,omitempty"` // by name
	Snapshots []ScheduledSnapshot `json:"snapshots,omitempty"` // oldest first
}

// Find returns the schedule of a name.
func (t ScheduleTable) Find(name string) (Schedule, bool) {
	if i, found := t.index(name); found {
		return t.Schedules[i], true
	}
	return Schedule{}, false
}

func (t ScheduleTable) index(name string) (int, bool) {
	return slices.BinarySearchFunc(t.Schedules, name, func(s Schedule, name string) int { return cmp.Compare(s.Name, name) })
}

// Has reports whether a schedule has taken a snapshot, and it still has the name that the schedule gave it.
func (t ScheduleTable) Has(id events.SnapshotID) bool {
	_, found := t.holder(id)
	return found
}

// holder returns the index of the element of t.Snapshots that lists the snapshot id, and whether there is one. A binary
// search works, because the IDs ascend through the whole list.
func (t ScheduleTable) holder(id events.SnapshotID) (int, bool) {
	byLastID := func(s ScheduledSnapshot, id events.SnapshotID) int { return cmp.Compare(s.IDs[len(s.IDs)-1], id) }
	i, _ := slices.BinarySearchFunc(t.Snapshots, id, byLastID)
	return i, i < len(t.Snapshots) && slices.Contains(t.Snapshots[i].IDs, id)
}

// valid reports whether the table is sorted and bounded as its methods expect, and names only snapshots that exist.
func (t ScheduleTable) valid(snapshots map[events.SnapshotID]*Snapshot) bool {
	for i, s := range t.Schedules {
		outOfOrder := i > 0 && s.Name <= t.Schedules[i-1].Name
		if i >= events.SchedulesMax || outOfOrder {
			return false
		}
	}
	var last events.SnapshotID
	for _, s := range t.Snapshots {
		for _, id := range s.IDs {
			if id <= last || snapshots[id] == nil {
				return false
			}
			last = id
		}
	}
	return !slices.ContainsFunc(t.Snapshots, func(s ScheduledSnapshot) bool { return len(s.IDs) == 0 })
}

// schedules holds the schedule table as of the applied entries.
type schedules struct {
	table ScheduleTable // guarded by core.mu; changing it also requires applying

	// Guarded by core.applying.
	stale   bool // the table differs from the metadata
	ignored bool // in a [Fork]: schedules belong to its source, and so their snapshots are ordinary ones here
}

// setSchedules replaces the table. The caller holds core.applying.
func (cat *catalogue) setSchedules(t ScheduleTable) {
	cat.core.mu.Lock()
	defer cat.core.mu.Unlock()
	cat.schedules.table = t
	cat.schedules.stale = true
	cat.core.metaDirty = true
}

// checkSchedule returns an error unless an intent that sets, removes or runs a schedule fits the table of schedules. It
// does not validate a schedule's settings, which only the owner does. Their validity may depend on the time zones that
// a node knows, whereas this check must have the same result in every copy.
func (cat *catalogue) checkSchedule(intent events.Event) error {
	t := cat.schedules.table
	var name string // of the schedule that must exist
	switch e := intent.(type) {
	case events.ScheduleSet:
		if _, replaces := t.Find(e.Name); !replaces && len(t.Schedules) >= events.SchedulesMax {
			return fault.New(fault.NoSpace, "the directory has %d schedules, the most there can be", len(t.Schedules))
		}
		if err := events.CheckName(e.Name); err != nil {
			return fault.New(fault.Usage, "schedule: %w", err)
		}
		return nil
	case events.ScheduleRemoved:
		name = e.Name
	case events.ScheduleRan:
		name = e.Schedule
	}
	if _, found := t.Find(name); !found {
		return fault.New(fault.NotFound, "schedule %.100q: %w", name, ErrNotFound)
	}
	return nil
}

// applySchedule validates and applies an intent that sets, removes or runs a schedule. A run takes snapshots, and
// before holds the versions that it expects of their images. A [Fork] ignores its source's schedules
// (schedules.ignored), and only takes the snapshots.
func (cat *catalogue) applySchedule(intent events.Event, at stamp, before []events.Position) error {
	if err := cat.checkSchedule(intent); err != nil && !cat.schedules.ignored {
		return corrupt("entry %v cannot be applied: %w", at.position, err)
	}
	if e, ok := intent.(events.ScheduleRan); ok {
		if cat.alreadyApplied(e.Snapshots(), at.version) {
			return nil
		}
		if err := cat.applyIntent(e.Snapshots(), at, before); err != nil {
			return err
		}
	}
	if !cat.schedules.ignored {
		cat.setSchedules(cat.schedules.table.after(intent, at.time))
	}
	return nil
}

// after returns the table that results from a validated intent that sets, removes or runs a schedule. t itself is not
// modified. published is the time of the intent's entry. A run adds its snapshots and, unless it was started manually,
// advances the time up to which the schedule is done.
func (t ScheduleTable) after(intent events.Event, published events.Instant) ScheduleTable {
	t.Schedules = slices.Clone(t.Schedules)
	switch e := intent.(type) {
	case events.ScheduleSet:
		i, replaces := t.index(e.Name)
		if !replaces {
			t.Schedules = slices.Insert(t.Schedules, i, Schedule{})
		}
		t.Schedules[i] = Schedule{Name: e.Name, Settings: e.Settings, Tree: e.Tree, Site: e.Site, Done: e.Since}
	case events.ScheduleRemoved:
		t.Schedules = slices.DeleteFunc(t.Schedules, func(s Schedule) bool { return s.Name == e.Name })
	case events.ScheduleRan:
		if !e.Manual {
			i, _ := t.index(e.Schedule)
			t.Schedules[i].Done = e.Due
		}
		taken := ScheduledSnapshot{Schedule: e.Schedule, Name: e.Name, Due: e.Due, Created: published}
		for i := range e.Images {
			taken.IDs = append(taken.IDs, e.First+events.SnapshotID(i))
		}
		t.Snapshots = append(slices.Clip(t.Snapshots), taken)
	}
	return t
}

// unschedule takes a snapshot that is removed or renamed out of the table. The caller holds core.applying.
func (cat *catalogue) unschedule(id events.SnapshotID) {
	t := cat.schedules.table
	i, found := t.holder(id)
	if !found {
		return
	}
	t.Snapshots = slices.Clone(t.Snapshots)
	s := &t.Snapshots[i]
	s.IDs = slices.DeleteFunc(slices.Clone(s.IDs), func(other events.SnapshotID) bool { return other == id })
	if len(s.IDs) == 0 {
		t.Snapshots = slices.Delete(t.Snapshots, i, i+1)
	}
	cat.setSchedules(t)
}

// adoptSchedules installs the table from the metadata or from a source. The snapshots must exist.
func (cat *catalogue) adoptSchedules(t ScheduleTable) error {
	if !t.valid(cat.snapshots) {
		return corrupt("the schedules contradict themselves or the snapshots")
	}
	cat.setSchedules(t)
	return nil
}

// loadSchedules reads the table. The snapshots must be loaded.
func (cat *catalogue) loadSchedules(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keySchedules)) == nil {
		return nil
	}
	var t ScheduleTable
	if err := readJSON(tx, keySchedules, &t); err != nil {
		return err
	}
	defer func() { // adoptSchedules marks the table as changed, but it is what the metadata have
		cat.schedules.stale = false
		cat.core.metaDirty = false
	}()
	return cat.adoptSchedules(t)
}

// gather adds the table to a checkpoint if it has changed. The caller holds core.applying.
func (s *schedules) gather(c *commit) {
	if !s.stale {
		return
	}
	t := s.table
	s.stale = false
	c.schedules = func(tx *bbolt.Tx) error {
		if len(t.Schedules)+len(t.Snapshots) == 0 {
			return tx.Bucket([]byte(bucketMain)).Delete([]byte(keySchedules))
		}
		return putJSON(tx, bucketMain, []byte(keySchedules), t)
	}
}
