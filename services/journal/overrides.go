package journal

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/schedule"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// overrides caches the per-directory journal and cluster settings, the masters' quorums, and the schedules of trees.
// It is a fold of the stream DIRECTORIES.
type overrides struct {
	loaded chan struct{} // closed once the existing facts have been read
	// clustered is closed once any directory has a cluster.
	clustered chan struct{}

	mu       sync.Mutex
	journals map[events.DirectoryID]events.JournalConfigured
	clusters map[events.DirectoryID]cluster
	trees    schedule.Trees
	// changed has a channel for each watched directory, which is closed at its next change. A node may own thousands of
	// other directories, which must not wake up.
	changed map[events.DirectoryID]chan struct{}
}

func newOverrides() *overrides {
	return &overrides{
		loaded:    make(chan struct{}),
		clustered: make(chan struct{}),
		journals:  map[events.DirectoryID]events.JournalConfigured{},
		clusters:  map[events.DirectoryID]cluster{},
		changed:   map[events.DirectoryID]chan struct{}{},
	}
}

// followSettings keeps the overrides up to date until ctx ends. The last known facts apply while the stream cannot be
// read.
func (s *Service) followSettings(ctx context.Context) error {
	c := s.overrides
	fold := bus.NewFold(s.deps.Bus, new(sync.Mutex), bus.FoldConfig{Recovery: bus.Skip, Pause: reopenBackoffFirst, Log: s.deps.Log})
	var loading sync.WaitGroup
	defer loading.Wait()
	loading.Go(func() {
		if fold.Known(ctx) == nil {
			close(c.loaded)
		}
	})

	evolve := func(_ uint64, fact events.Fact) {
		c.apply(fact)
		switch fact.(type) {
		case *events.TreeScheduleSet, *events.TreeScheduleRemoved, *events.StreamSnapshot:
			s.wakeSchedulers()
		}
		// Only new mappings matter, not those that are read at the start.
		mapped, ok := fact.(*events.DirectoryMapped)
		if ok && wait.Fired(c.loaded) && wait.Fired(c.clustered) {
			s.onMapped(mapped)
		}
	}
	return fold.Follow(ctx, bus.Source{Stream: events.StreamDirectories, Evolve: evolve})
}

func (c *overrides) apply(fact events.Fact) {
	switch f := fact.(type) {
	case *events.JournalConfigured:
		c.evolve(*f)
	case *events.ClusterConfigured:
		c.evolveCluster(f.Directory, f)
	case *events.QuorumChanged:
		c.evolveCluster(f.Directory, f)
	case *events.TreeScheduleSet, *events.TreeScheduleRemoved:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.trees.Evolve(f)
	case *events.StreamSnapshot:
		c.restore(f)
	}
}

// restore replaces all cached settings with those in a snapshot of the stream DIRECTORIES, and wakes all watchers. If a
// directory's masters lack a quorum both before and after, the outage keeps its start time, so that the timeout of
// waiting writes does not restart.
func (c *overrides) restore(snapshot *events.StreamSnapshot) {
	restored := newOverrides()
	for _, fact := range events.Expand(0, snapshot) {
		restored.apply(fact)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, current := range restored.clusters {
		if previous := c.clusters[id].outage; previous != nil && current.outage != nil {
			current.outage.Since = previous.Since
		}
	}
	c.journals = restored.journals
	c.clusters = restored.clusters
	c.trees = restored.trees
	if wait.Fired(restored.clustered) && !wait.Fired(c.clustered) {
		close(c.clustered)
	}
	for id := range c.changed {
		c.notifyLocked(id)
	}
}

func (c *overrides) evolve(f events.JournalConfigured) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.journals[f.Directory] = f
	c.notifyLocked(f.Directory)
}

// notifyLocked wakes the goroutines that wait for a change of a directory.
func (c *overrides) notifyLocked(id events.DirectoryID) {
	if changed, awaited := c.changed[id]; awaited {
		close(changed)
		delete(c.changed, id)
	}
}

// changedLocked returns the channel that the next notifyLocked closes.
func (c *overrides) changedLocked(id events.DirectoryID) <-chan struct{} {
	if _, awaited := c.changed[id]; !awaited {
		c.changed[id] = make(chan struct{})
	}
	return c.changed[id]
}

// await returns when the existing settings have been read, or ctx ends.
func (c *overrides) await(ctx context.Context) error {
	return wait.For(ctx, c.loaded)
}

// journalConfig is the effective configuration of a directory's journal.
type journalConfig struct {
	group    Settings
	bytesMax int64 // zero: no limit
	lag      LagLimits
	// override is the part that was set for this directory alone.
	override events.JournalConfigured
}

// journalConfig returns a journal's current configuration, and a channel that is closed when it may have changed.
func (e *environment) journalConfig(id events.DirectoryID) (journalConfig, <-chan struct{}) {
	c := e.overrides
	c.mu.Lock()
	defer c.mu.Unlock()
	return e.deps.withOverride(c.journals[id]), c.changedLocked(id)
}

// withOverride combines the node's settings with those of one directory. Where this version does not accept a value,
// the node's setting applies.
func (d Deps) withOverride(set events.JournalConfigured) journalConfig {
	config := journalConfig{group: d.Settings, bytesMax: d.JournalBytesMax, override: set}

	// In set, zero means the node's setting, and a negative value turns a setting off.
	group := d.Settings
	group.FlushBytes = cmp.Or(int(set.FlushBytes), group.FlushBytes)
	group.FlushEntries = max(cmp.Or(int(set.FlushEntries), group.FlushEntries), 0)
	group.FlushAge = max(cmp.Or(set.FlushAge, group.FlushAge), 0)
	if set.WritethroughUntilFlush != 0 {
		group.WritethroughUntilFlush = set.WritethroughUntilFlush > 0
	}
	if group.Check() == nil {
		config.group = group
	}

	if set.LimitBytes >= api.JournalBytesMin {
		config.bytesMax = set.LimitBytes
	}
	lag := LagLimits{Bytes: cmp.Or(set.LagBytes, d.Lag.Bytes), Age: cmp.Or(set.LagAge, d.Lag.Age), grace: d.Timeouts.LagGrace}
	config.lag = lag.For(config.bytesMax)
	return config
}

// waitsFor reports whether the journal waits for the replicas of a site however far they lag.
func (c journalConfig) waitsFor(site string) bool {
	_, named := c.override.NeverDisconnect[site]
	return named
}

// configureWriter passes changes of the group commit settings and of the masters' quorum to the writer, until ctx ends.
func (od *openDirectory) configureWriter(ctx context.Context) error {
	for {
		config, changed := od.res.journalConfig(od.Dir.ID)
		od.writer.Configure(config.group)
		od.writer.SetMastersOutage(od.res.copies.outage())
		if !wait.Receive(ctx, changed) {
			return nil
		}
	}
}

// limitRetryInterval is the time between attempts to set a limit for which the server has no space.
const limitRetryInterval = time.Minute

// limitState is the last attempt to set a journal's limit. bytes is zero for no limit, and refused is empty on success.
type limitState struct {
	bytes   int64
	refused string
	at      time.Time
}

// sizeLimit maintains the size limit of a copy's journal.
type sizeLimit struct {
	copy  *host.Copy
	state atomic.Pointer[limitState]
}

func newSizeLimit(c *host.Copy) *sizeLimit {
	l := &sizeLimit{copy: c}
	_, bytes := c.Journal.Size()
	l.state.Store(&limitState{bytes: int64(bytes)})
	return l
}

// apply sets the size limit of the journal's stream to bytes (zero for no limit), but only if that value differs from
// the one that was applied last. A limit that an operator sets on the stream itself therefore stays until the
// configuration changes. If the server refuses the limit for lack of space, apply records the refusal and returns nil,
// and a call after limitRetryInterval tries again.
func (l *sizeLimit) apply(ctx context.Context, bytes int64) error {
	last := l.state.Load()
	retryDue := last.refused != "" && time.Since(last.at) >= limitRetryInterval
	if last.bytes == bytes && !retryDue {
		return nil
	}

	err := l.copy.Journal.Limit(ctx, uint64(bytes))
	if err != nil && !errors.Is(err, bus.ErrFull) {
		return err
	}
	attempt := limitState{bytes: bytes, at: time.Now()}
	if err != nil {
		attempt.refused = cmp.Or(diskspace.FullDisk(err), err.Error())
		l.copy.Dir.Log.Warn("the journal's configured size limit cannot be applied", "bytes", bytes, "error", err)
	}
	l.state.Store(&attempt)
	l.copy.Dir.Wakeup.Notify()
	return nil
}

// setting is the directory's [syncmirror.Setting].
func (d *dirResources) setting() (events.JournalConfigured, <-chan struct{}) {
	config, changed := d.journalConfig(d.dir.ID)
	return config.override, changed
}
