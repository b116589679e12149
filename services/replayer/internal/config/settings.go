// Package config holds the replayer's timeouts, and the settings that operators give each directory.
package config

import (
	"cmp"
	"context"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/schedule"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// Settings control how a directory is followed. See [events.DirectoryConfigured].
type Settings struct {
	Delay     time.Duration // zero means no delay
	TargetRPO time.Duration // zero means no target
	SyncRate  uint64        // bytes per second; zero means no limit
	// While Paused, nothing is received or applied. For AutoResync see [events.DirectoryConfigured].
	Paused, AutoResync bool
	KeepRemoved        time.Duration
	Retain             time.Duration       // see [events.DirectoryConfigured] for zero and less
	Removed            bool                // with Paused: only the copy is kept, and reports leave it out
	Ended              events.DirectoryEnd // zero unless the primary has removed the directory
}

// Directories is a fold of the stream DIRECTORIES: the settings and seats of every directory.
type Directories struct {
	loaded      chan struct{}
	onForgotten func(events.DirectoryID)
	// OnSchedules is called after the site's schedules may have changed. Set it before Watch.
	OnSchedules func()

	mu      sync.Mutex
	byID    map[events.DirectoryID]Settings // only those that differ from the zero Settings
	members map[events.DirectoryID]membership
	vacated map[events.SeatID]time.Time // when each removal of a standby's seat was received
	trees   schedule.Trees
	changed wait.Signal
}

// membership is the part of a directory's seats that the replayer needs.
type membership struct {
	clustered  bool   // the directory was configured with standbys
	mirrored   bool   // its owner at this site is a follower, not a primary
	softMaster string // the node assigned as soft master
	owner      string // the node that has the owner's seat
}

// NewDirectories returns an empty table. It calls forgotten for each directory that is removed from the site.
func NewDirectories(forgotten func(events.DirectoryID)) *Directories {
	return &Directories{
		loaded: make(chan struct{}), byID: map[events.DirectoryID]Settings{},
		members: map[events.DirectoryID]membership{}, vacated: map[events.SeatID]time.Time{}, onForgotten: forgotten,
		OnSchedules: func() {},
	}
}

// Watch keeps the fold up to date until ctx ends.
func (c *Directories) Watch(ctx context.Context, b *bus.Bus) error {
	return b.FollowFacts(ctx, events.StreamDirectories, func() { close(c.loaded) }, func(_ uint64, fact events.Fact) error {
		c.Apply(fact)
		return nil
	})
}

// Loaded returns a channel that is closed once the stream has been read to its end.
func (c *Directories) Loaded() <-chan struct{} { return c.loaded }

// Apply updates the directories' settings, seats and schedules with one fact of the stream DIRECTORIES.
func (c *Directories) Apply(fact events.Fact) {
	var id events.DirectoryID
	var settings Settings
	switch f := fact.(type) {
	case *events.DirectoryConfigured:
		id = f.Directory
		settings = Settings{
			Delay: max(f.Delay, 0), TargetRPO: max(f.TargetRPO, 0), SyncRate: f.SyncRate,
			Paused: f.Paused, AutoResync: f.AutoResync, KeepRemoved: max(f.KeepRemoved, 0), Retain: f.Retain, Removed: f.Removed,
			Ended: *cmp.Or(f.Ended, &events.DirectoryEnd{}),
		}
	case *events.DemotionRequested:
		// A demotion clears what is left from the directory's earlier time as a replica, such as a pause, so that it
		// follows its next primary.
		id = f.Directory
		c.mu.Lock()
		settings = c.byID[id]
		c.mu.Unlock()
		settings.Paused = false
		settings.Removed = false
		settings.Ended = events.DirectoryEnd{}
	case *events.ClusterConfigured:
		c.updateMembership(f.Directory, func(s *membership) {
			s.clustered = true
			s.softMaster = f.SoftMaster
		})
		return
	case *events.CopyUnmapped:
		c.SetVacated(events.SeatID{Directory: f.Directory, Node: f.Node}, true)
		return
	case *events.CopyMapped:
		c.SetVacated(events.SeatID{Directory: f.Directory, Node: f.Node}, false)
		return
	case *events.DirectoryMapped:
		c.SetVacated(events.SeatID{Directory: f.Directory, Node: f.Node}, false)
		c.updateMembership(f.Directory, func(s *membership) {
			s.mirrored = f.Role == events.Slave
			s.owner = f.Node
		})
		return
	case *events.DirectoryForgotten:
		id = f.Directory
		c.updateMembership(id, func(s *membership) { *s = membership{} })
		c.onForgotten(id)
	case *events.TreeScheduleSet, *events.TreeScheduleRemoved:
		c.mu.Lock()
		c.trees.Evolve(f)
		c.mu.Unlock()
		c.OnSchedules()
		return
	case *events.StreamSnapshot:
		c.restore(f)
		c.OnSchedules()
		return
	default:
		return
	}

	// The cases that have not returned replace the settings of the directory id.
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byID[id] == settings {
		return
	}
	c.byID[id] = settings
	if settings == (Settings{}) {
		delete(c.byID, id)
	}
	c.changed.Notify()
}

// restore replaces all settings, seats and schedules by those in a snapshot of the stream DIRECTORIES. A seat that was
// already known to be vacated keeps the time since which it has been vacant.
func (c *Directories) restore(snapshot *events.StreamSnapshot) {
	restored := NewDirectories(c.onForgotten)
	for _, fact := range events.Expand(0, snapshot) {
		restored.Apply(fact)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for seat := range restored.vacated {
		if since, known := c.vacated[seat]; known {
			restored.vacated[seat] = since
		}
	}
	c.byID = restored.byID
	c.members = restored.members
	c.vacated = restored.vacated
	c.trees = restored.trees
	c.changed.Notify()
}

// updateMembership applies change to the record of a directory's seats. Notifying c.changed wakes the goroutines of
// every directory, so it notifies only for changes that a follower or standby acts on.
func (c *Directories) updateMembership(id events.DirectoryID, change func(*membership)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.members[id]
	after := before
	change(&after)
	c.members[id] = after
	if after == (membership{}) {
		delete(c.members, id)
	}

	before.owner = after.owner // a change of the owner alone is not signalled
	hasSettings := c.byID[id] != (Settings{})
	replicaWithStandbys := after.clustered && after.mirrored
	concernsSoftMaster := before.softMaster != "" || after.softMaster != ""
	if after != before && (hasSettings || replicaWithStandbys || concernsSoftMaster) {
		c.changed.Notify()
	}
}

// SetVacated records that a standby has lost its seat or, if lost is false, clears that record.
func (c *Directories) SetVacated(seat events.SeatID, lost bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.vacated, seat)
	if lost {
		c.vacated[seat] = time.Now()
	}
}

// VacatedBy returns the seats that were vacated at or before t.
func (c *Directories) VacatedBy(t time.Time) (seats []events.SeatID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for seat, since := range c.vacated {
		if !since.After(t) {
			seats = append(seats, seat)
		}
	}
	return seats
}

// Clustered reports whether a directory was configured with standbys.
func (c *Directories) Clustered(id events.DirectoryID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members[id].clustered
}

// Owner returns the node that has the owner's seat of a directory, or "".
func (c *Directories) Owner(id events.DirectoryID) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members[id].owner
}

// IsSoftMaster reports whether node accepts the directory's writes as its soft master. A replica accepts none.
func (c *Directories) IsSoftMaster(id events.DirectoryID, node string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members[id].softMaster == node && !c.members[id].mirrored
}

// OwnerSettings returns the settings that apply to the directory's owner. They are zero for a primary.
func (c *Directories) OwnerSettings(id events.DirectoryID) Settings {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.members[id].mirrored {
		return Settings{}
	}
	return c.byID[id]
}

// Settings returns the directory's current settings.
func (c *Directories) Settings(id events.DirectoryID) Settings {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byID[id]
}

// Schedules returns the schedules of the site that back up a replica, by name.
func (c *Directories) Schedules(name events.DirectoryName) map[string]events.TreeScheduleSet {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.trees.BackupOnly(name, events.Slave)
}

// Changed returns a channel that is closed at the next change of any directory's settings. To miss no change, call it
// before reading the settings.
func (c *Directories) Changed() <-chan struct{} { return c.changed.Watch() }

// ApplyDelay returns how long a replica holds a received message back before it applies the message. The result is
// practically infinite for a paused replica, and for a delayed replica whose primary has removed the directory.
func (s Settings) ApplyDelay() time.Duration {
	if s.Paused || (s.HasEnded() && s.Delay > 0) { // received messages that are held back stay unapplied
		return forever
	}
	return s.Delay
}

// HasEnded reports whether the primary has removed the directory.
func (s Settings) HasEnded() bool { return s.Ended.Site != "" }

// Halted reports whether the replica must not follow any source, because it is paused or its primary has removed the
// directory.
func (s Settings) Halted() bool { return s.Paused || s.HasEnded() }

// MayAutoResync reports whether a disconnected copy may resync automatically now.
func (s Settings) MayAutoResync() bool { return s.AutoResync && !s.Paused }

// forever is longer than any delay.
const forever = 100 * 365 * 24 * time.Hour
