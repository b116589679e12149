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
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// configured is what was set for the journals and clusters of single directories. Only the newest words on that are
// read of the stream DIRECTORIES.
type configured struct {
	known chan struct{} // closed when all that was said before is here
	// clustered is closed once any directory has a cluster.
	clustered chan struct{}

	mu       sync.Mutex
	of       map[events.DirectoryID]events.JournalConfigured
	clusters map[events.DirectoryID]cluster
	// changed are closed at the next change of a directory that somebody waits for: a node may hold
	// thousands of others.
	changed map[events.DirectoryID]chan struct{}
}

func newConfigured() *configured {
	return &configured{
		known: make(chan struct{}), of: map[events.DirectoryID]events.JournalConfigured{}, changed: map[events.DirectoryID]chan struct{}{},
		clustered: make(chan struct{}), clusters: map[events.DirectoryID]cluster{},
	}
}

// follow learns what is set until ctx ends.
func (s *Service) followSettings(ctx context.Context) error {
	c := s.configured
	var reading, unread sync.WaitGroup
	for _, subject := range []string{events.JournalsConfiguredSubject, events.ClustersConfiguredSubject, events.QuorumsSubject} {
		unread.Add(1)
		reading.Go(func() {
			read := sync.OnceFunc(unread.Done)
			defer read()
			s.watchDirectories(ctx, subject, read, c.take)
		})
	}
	if unread.Wait(); ctx.Err() == nil {
		close(c.known)
	}
	reading.Wait()
	return nil
}

// watchDirectories gives take the newest fact of each subject that matches, calls known, and goes on with new ones
// until ctx ends. A reader that breaks off is begun again: until then what is known holds.
func (s *Service) watchDirectories(ctx context.Context, subject string, known func(), take func(events.Fact)) {
	known = sync.OnceFunc(known)
	for {
		err := s.deps.Bus.Watch(ctx, events.StreamDirectories, subject, known, func(_ uint64, fact events.Fact) error {
			take(fact)
			return nil
		})
		if ctx.Err() != nil {
			return
		}
		s.deps.Log.Warn("settings of journals are read again", "error", err)
		wait.Sleep(ctx, reopenFirst)
	}
}

func (c *configured) take(fact events.Fact) {
	switch f := fact.(type) {
	case *events.JournalConfigured:
		c.evolve(*f)
	case *events.ClusterConfigured:
		c.evolveCluster(f.Directory, f)
	case *events.QuorumChanged:
		c.evolveCluster(f.Directory, f)
	}
}

func (c *configured) evolve(f events.JournalConfigured) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.of[f.Directory] = f
	c.tell(f.Directory)
}

// tell wakes those who wait for a change of a directory. It is called under the lock.
func (c *configured) tell(id events.DirectoryID) {
	if changed, awaited := c.changed[id]; awaited {
		close(changed)
		delete(c.changed, id)
	}
}

// change returns what tell closes next. It is called under the lock.
func (c *configured) change(id events.DirectoryID) <-chan struct{} {
	if _, awaited := c.changed[id]; !awaited {
		c.changed[id] = make(chan struct{})
	}
	return c.changed[id]
}

// await returns when what was set before is known, or with the error of ctx.
func (c *configured) await(ctx context.Context) error {
	select {
	case <-c.known:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keeping is how the journal of a directory is kept.
type keeping struct {
	group    Settings
	bytesMax int64 // zero: no bound
	lag      LagLimits
	// set is what of it was set for the directory alone.
	set events.JournalConfigured
}

// keeping returns how the journal of a directory is to be kept now, and what is closed when that may
// have changed.
func (e *environment) keeping(id events.DirectoryID) (keeping, <-chan struct{}) {
	c := e.configured
	c.mu.Lock()
	defer c.mu.Unlock()
	return e.deps.keep(c.of[id]), c.change(id)
}

// keep returns how a journal is kept for which something was set at a node with these settings. What
// this version does not take of it is left as the node has it.
func (d Deps) keep(set events.JournalConfigured) keeping {
	k := keeping{group: d.Settings, bytesMax: d.JournalBytesMax, set: set}
	group := d.Settings
	group.FlushBytes = cmp.Or(int(set.FlushBytes), group.FlushBytes)
	group.FlushEntries = max(cmp.Or(int(set.FlushEntries), group.FlushEntries), 0)
	group.FlushAge = max(cmp.Or(set.FlushAge, group.FlushAge), 0)
	if set.WritethroughUntilFlush != 0 {
		group.WritethroughUntilFlush = set.WritethroughUntilFlush > 0
	}
	if group.Check() == nil {
		k.group = group
	}
	if set.LimitBytes >= api.JournalBytesMin {
		k.bytesMax = set.LimitBytes
	}
	k.lag = LagLimits{Bytes: cmp.Or(set.LagBytes, d.Lag.Bytes), Age: cmp.Or(set.LagAge, d.Lag.Age), grace: d.Timeouts.LagGrace}.For(k.bytesMax)
	return k
}

// waitsFor reports whether the journal waits for the replicas of a site however far they are behind.
func (k keeping) waitsFor(site string) bool {
	_, named := k.set.NeverDisconnect[site]
	return named
}

// configureWriter has the writer gather changes as is set, and heed the masters' quorum, until ctx ends.
func (l *life) configureWriter(ctx context.Context) error {
	for {
		k, changed := l.res.keeping(l.Dir.ID)
		l.writer.configure(k.group)
		l.writer.SetMastersOutage(l.res.copies.outage())
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// limitRetry is how long a journal is left with another limit than it should have when the log has no
// room for that.
const limitRetry = time.Minute

// limited is the limit in bytes that a journal was given, zero for none, or was to be given: refused
// says why it was not.
type limited struct {
	bytes   int64
	refused string
	at      time.Time
}

// sizeLimit maintains the size limit of a copy's journal.
type sizeLimit struct {
	copy  *host.Copy
	state atomic.Pointer[limited]
}

func newSizeLimit(c *host.Copy) *sizeLimit {
	l := &sizeLimit{copy: c}
	_, bytes := c.Journal.Size()
	l.state.Store(&limited{bytes: int64(bytes)})
	return l
}

// limit gives the journal the limit that is set, once: one that an operator gives the stream itself stays
// until another is set.
func (l *sizeLimit) apply(ctx context.Context, bytes int64) error {
	if has := l.state.Load(); has.bytes == bytes && (has.refused == "" || time.Since(has.at) < limitRetry) {
		return nil
	}
	err := l.copy.Journal.Limit(ctx, uint64(bytes))
	if err != nil && !errors.Is(err, bus.ErrFull) {
		return err
	}
	now := limited{bytes: bytes, at: time.Now()}
	if err != nil {
		now.refused = cmp.Or(diskspace.FullDisk(err), err.Error())
		l.copy.Dir.Log.Warn("the journal does not get the limit that is set", "bytes", bytes, "error", err)
	}
	l.state.Store(&now)
	l.copy.Dir.Stir.Notify()
	return nil
}

// setting is the directory's [syncmirror.Setting].
func (d *dirResources) setting() (events.JournalConfigured, <-chan struct{}) {
	k, changed := d.keeping(d.dir.ID)
	return k.set, changed
}
