package applier

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// Positions holds the commit positions of the clients of this site's journals, as read from the stream POSITIONS. Not
// every client holds back trimming: see [Positions.Needed].
type Positions struct {
	mu    sync.Mutex
	known chan struct{} // closed when the stream was read to its end once
	of    map[events.DirectoryID]map[string]*client
	stirs map[events.DirectoryID]*wait.Signal
}

// client is the latest state of one client of a directory's journal.
type client struct {
	fact events.PositionCommitted
	seq  uint64 // of fact in the stream; zero: no fact yet
	// stateSeq is the sequence of the newest fact that sets the client's state.
	ruled uint64
	// overruled is set if the client reports itself connected although it was disconnected or removed. The state should
	// then be published again, for readers of the stream that start later.
	overruled bool
	// pins counts the admissions in progress, which need the log after since.
	held  int
	since events.Position
	// reporters are the connections that report in the client's name from other sites.
	voices voices
}

// Everything is the trim limit of a log that no client needs.
const Everything = ^events.Position(0)

// NewPositions returns an empty Positions.
func NewPositions() *Positions {
	return &Positions{known: make(chan struct{}), of: map[events.DirectoryID]map[string]*client{}, stirs: map[events.DirectoryID]*wait.Signal{}}
}

// Signal returns a directory's signal, which Positions notifies on each fact about one of its clients.
func (p *Positions) Stir(id events.DirectoryID) *wait.Signal {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stirs[id] == nil {
		p.stirs[id] = new(wait.Signal)
	}
	return p.stirs[id]
}

// NotifyAll notifies the signals of all directories.
func (p *Positions) StirAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, stir := range p.stirs {
		stir.Notify()
	}
}

// Known returns a channel that is closed once the stream has been read to its end.
func (p *Positions) Known() <-chan struct{} { return p.known }

// Follow reads the stream until ctx ends.
func (p *Positions) Follow(ctx context.Context, b *bus.Bus) error {
	return b.Watch(ctx, events.StreamPositions, "tidemark.position.>", func() { close(p.known) }, func(seq uint64, f events.Fact) error {
		if committed, ok := f.(*events.PositionCommitted); ok {
			p.Note(seq, *committed)
		}
		return nil
	})
}

// Record processes the fact about a client that the stream has at seq.
//
// A client that was disconnected or removed stays so, whatever it reports itself, until the directory's owner admits it
// again.
//
// A fact that arrives after a newer one is ignored, unless it is the newest that sets the state. The stream retains one
// fact per client, so a position report can replace such a fact before it is read. Positions then receives it only from
// its publisher, and late.
func (p *Positions) Note(seq uint64, f events.PositionCommitted) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.stirs[f.Directory].Notify()
	c := p.client(f.Directory, f.Client)
	rules := isRuling(f) && seq > c.ruled
	if rules {
		c.ruled = seq
	}
	switch was := c.fact.State; {
	case seq > c.seq:
		c.seq, c.fact, c.overruled = seq, f, stays(was, f)
		if c.overruled {
			c.fact.State = was
		}
	case rules && !stays(was, f):
		c.fact.State = f.State
		c.overruled = !c.waitedFor()
	}
}

// setsState reports whether a fact sets a client's state, which a position report does not.
func isRuling(f events.PositionCommitted) bool {
	return f.Registered || f.State != events.ClientConnected
}

// statePersists reports whether a client keeps its state despite a fact that has another.
func stays(was events.ClientState, f events.PositionCommitted) bool {
	switch {
	case f.Registered || f.State == was:
		return false
	case was == events.ClientDisconnected:
		return f.State != events.ClientRemoved
	}
	return was == events.ClientRemoved
}

// client returns a client's entry, and creates it if necessary. mu is held.
func (p *Positions) client(id events.DirectoryID, name string) *client {
	if p.of[id] == nil {
		p.of[id] = map[string]*client{}
	}
	if p.of[id][name] == nil {
		p.of[id][name] = &client{}
	}
	return p.of[id][name]
}

// Pin retains the log after a position for a client that is being admitted, regardless of its state, until release is
// called.
func (p *Positions) Pin(id events.DirectoryID, name string, since events.Position) (release func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.client(id, name)
	if c.held == 0 || since < c.since {
		c.since = since
	}
	c.held++
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		c.held--
	})
}

// Needed returns the lowest position committed by a client of a directory's journal for which counts is true. It
// ignores disconnected clients, and the owner, whose checkpoint the trimmer has. Without clients nothing is needed.
// Until the clients are known, everything is.
func (p *Positions) Needed(id events.DirectoryID, owner string, counts func(events.PositionCommitted) bool) events.Position {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-p.known:
	default:
		return 0
	}
	least, now := Everything, time.Now()
	for name, c := range p.of[id] {
		if c.held > 0 {
			least = min(least, c.since)
		}
		if name != owner && c.waitedFor() && counts(c.fact) {
			least = min(least, c.fact.Mark.Position, p.unsaid(id, name, now))
		}
	}
	return least
}

// Last returns the newest fact about a client and its sequence in the stream, or zero if there is none.
func (p *Positions) Last(id events.DirectoryID, name string) (events.PositionCommitted, uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.of[id][name]; c != nil {
		return c.fact, c.seq
	}
	return events.PositionCommitted{}, 0
}

// waitedFor reports whether the journal waits for the client.
func (c *client) waitedFor() bool {
	return c.seq > 0 && c.fact.State != events.ClientDisconnected && c.fact.State != events.ClientRemoved
}

// Clients returns the state of a directory's clients, by name, without removed ones.
func (p *Positions) Clients(id events.DirectoryID) []events.PositionCommitted {
	return p.list(id, func(c *client) bool { return c.fact.State != events.ClientRemoved })
}

// Disconnected returns the names of a directory's clients that the journal does not wait
// for any more, sorted.
func (p *Positions) Disconnected(id events.DirectoryID) []string {
	var names []string
	for _, f := range p.list(id, func(c *client) bool { return c.fact.State == events.ClientDisconnected }) {
		names = append(names, f.Client)
	}
	return names
}

// Overruled returns the facts that should be published again, because their clients report themselves connected and are
// not.
func (p *Positions) Overruled(id events.DirectoryID) []events.PositionCommitted {
	return p.list(id, func(c *client) bool { return c.overruled })
}

func (p *Positions) list(id events.DirectoryID, wanted func(*client) bool) []events.PositionCommitted {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []events.PositionCommitted
	for _, c := range p.of[id] {
		if c.seq > 0 && wanted(c) {
			all = append(all, c.fact)
		}
	}
	slices.SortFunc(all, func(a, b events.PositionCommitted) int { return cmp.Compare(a.Client, b.Client) })
	return all
}

// Starts returns the [events.HistoryStarts] of a directory's clients, except at one site. Removed clients count: their
// site keeps its journal while the copy moves to another node.
func (p *Positions) Starts(id events.DirectoryID, except string) (all []events.Position) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.of[id] {
		if c.fact.Site != except {
			all = append(all, c.fact.Starts.Positions()...)
		}
	}
	return all
}
