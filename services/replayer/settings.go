package replayer

import (
	"context"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// Settings is how a directory is followed, as [events.DirectoryConfigured] has it.
type Settings struct {
	Delay     time.Duration // zero: nothing is held back
	TargetRPO time.Duration // zero: any lag will do
	SyncRate  uint64        // bytes per second; zero: no bound
	// Paused: nothing is received or applied. AutoResync: see [events.DirectoryConfigured].
	Paused, AutoResync bool
	KeepRemoved        time.Duration
}

// configured is a fold of the stream DIRECTORIES: the settings of every directory.
type configured struct {
	known chan struct{} // closed when the stream was read to its end once
	// forgotten is told of each directory that is none any more.
	forgotten func(events.DirectoryID)

	mu      sync.Mutex
	of      map[events.DirectoryID]Settings // those that differ from the zero Settings
	seated  map[events.DirectoryID]seating
	vacated map[events.SeatID]time.Time // the seats of copies that were taken away, and when that was heard
	changed chan struct{}               // closed at the next change of any of them
}

// seating is what matters here of a directory's seats.
type seating struct {
	clustered  bool   // it was given copies
	mirrored   bool   // the owner's seat is a follower's
	softMaster string // the node that is to have it
}

// NewDirectories returns an empty table. It calls forgotten for each directory that is removed from the site.
func newConfigured(forgotten func(events.DirectoryID)) *configured {
	return &configured{
		known: make(chan struct{}), of: map[events.DirectoryID]Settings{}, changed: make(chan struct{}),
		seated: map[events.DirectoryID]seating{}, vacated: map[events.SeatID]time.Time{}, forgotten: forgotten,
	}
}

// follow keeps the fold up to date until ctx ends.
func (c *configured) follow(ctx context.Context, b *bus.Bus) error {
	return b.FollowFacts(ctx, events.StreamDirectories, func() { close(c.known) }, func(_ uint64, fact events.Fact) error {
		c.evolve(fact)
		return nil
	})
}

// Loaded returns a channel that is closed once the stream has been read to its end.
func (c *configured) Loaded() <-chan struct{} { return c.known }

func (c *configured) evolve(fact events.Fact) {
	var id events.DirectoryID
	var now Settings
	switch f := fact.(type) {
	case *events.DirectoryConfigured:
		id, now = f.Directory, Settings{
			Delay: max(f.Delay, 0), TargetRPO: max(f.TargetRPO, 0), SyncRate: f.SyncRate,
			Paused: f.Paused, AutoResync: f.AutoResync, KeepRemoved: max(f.KeepRemoved, 0),
		}
	case *events.DemotionRequested: // what was paused before it was promoted follows its next primary
		id = f.Directory
		c.mu.Lock()
		now = c.of[id]
		c.mu.Unlock()
		now.Paused = false
	case *events.ClusterConfigured:
		c.reseat(f.Directory, func(s *seating) { s.clustered, s.softMaster = true, f.SoftMaster })
		return
	case *events.CopyUnmapped:
		c.vacate(events.SeatID{Directory: f.Directory, Node: f.Node}, true)
		return
	case *events.CopyMapped:
		c.vacate(events.SeatID{Directory: f.Directory, Node: f.Node}, false)
		return
	case *events.DirectoryMapped:
		c.vacate(events.SeatID{Directory: f.Directory, Node: f.Node}, false)
		c.reseat(f.Directory, func(s *seating) { s.mirrored = f.Role == events.Slave })
		return
	case *events.DirectoryForgotten:
		id = f.Directory
		c.reseat(id, func(s *seating) { *s = seating{} })
		c.forgotten(id)
	default:
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.of[id] == now {
		return
	}
	c.of[id] = now
	if now == (Settings{}) {
		delete(c.of, id)
	}
	close(c.changed)
	c.changed = make(chan struct{})
}

// reseat changes the seating of a directory. Everybody wakes for a change, so one is told only if a follower or a
// copy acts on it.
func (c *configured) reseat(id events.DirectoryID, change func(*seating)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	was := c.seated[id]
	now := was
	change(&now)
	if c.seated[id] = now; now == (seating{}) {
		delete(c.seated, id)
	}
	if now != was && (c.of[id] != (Settings{}) || now.clustered && now.mirrored || was.softMaster != "" || now.softMaster != "") {
		close(c.changed)
		c.changed = make(chan struct{})
	}
}

// vacate notes whether a node has lost its seat, or has one.
func (c *configured) vacate(seat events.SeatID, lost bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if delete(c.vacated, seat); lost {
		c.vacated[seat] = time.Now()
	}
}

// vacatedBy returns the seats that have been vacated since a time or longer.
func (c *configured) vacatedBy(t time.Time) (seats []events.SeatID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for seat, since := range c.vacated {
		if !since.After(t) {
			seats = append(seats, seat)
		}
	}
	return seats
}

// clustered reports whether a directory was given copies.
func (c *configured) clustered(id events.DirectoryID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seated[id].clustered
}

// writtenAt reports whether a node is to take a directory's writes as its soft master. A replica takes none.
func (c *configured) writtenAt(id events.DirectoryID, node string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seated[id].softMaster == node && !c.seated[id].mirrored
}

// ownersSettings returns the settings by which the owner of a directory goes: a primary has none.
func (c *configured) ownersSettings(id events.DirectoryID) Settings {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.seated[id].mirrored {
		return Settings{}
	}
	return c.of[id]
}

// settings returns how a directory is to be followed now.
func (c *configured) settings(id events.DirectoryID) Settings {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.of[id]
}

// changes returns a channel that is closed at the next change of any directory's
// settings. Whoever waits for one takes the channel first, and looks at the settings then.
func (c *configured) changes() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changed
}

func (s Settings) holdsBack() time.Duration {
	if s.Paused { // what was received and is held back stays so
		return forever
	}
	return s.Delay
}

// resyncs reports whether a disconnected copy is to resync by itself now.
func (s Settings) resyncs() bool { return s.AutoResync && !s.Paused }

// forever is longer than any delay.
const forever = 100 * 365 * 24 * time.Hour
