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

// Positions is what the clients of this site's journals have committed: a fold of the
// stream POSITIONS. What it says holds for clients that count; see [Positions.Needed].
type Positions struct {
	mu    sync.Mutex
	known chan struct{} // closed when the stream was read to its end once
	of    map[events.DirectoryID]map[string]*client
	stirs map[events.DirectoryID]*wait.Signal
}

// client is the newest word about one client of a directory's journal.
type client struct {
	fact events.PositionCommitted
	seq  uint64 // of fact in the stream; zero: nothing was said yet
	// ruled is the sequence of the newest ruling.
	ruled uint64
	// overruled says that the client's own word is that it is connected, which it is
	// not: the stream should say so again, for whoever folds it from the start.
	overruled bool
	// held counts those who let the client in just now, from what position on.
	held  int
	since events.Position
	// voices are those who speak in the client's name from other sites; see voices.go.
	voices voices
}

// Everything is the position below which all of a log may be trimmed: nobody needs it.
const Everything = ^events.Position(0)

// NewPositions returns an empty fold.
func NewPositions() *Positions {
	return &Positions{known: make(chan struct{}), of: map[events.DirectoryID]map[string]*client{}, stirs: map[events.DirectoryID]*wait.Signal{}}
}

// Stir returns a directory's bell, which is rung here when something was said of a client.
func (p *Positions) Stir(id events.DirectoryID) *wait.Signal {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stirs[id] == nil {
		p.stirs[id] = new(wait.Signal)
	}
	return p.stirs[id]
}

// StirAll rings the bells of all directories.
func (p *Positions) StirAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, stir := range p.stirs {
		stir.Notify()
	}
}

// Known is closed when everything that clients said before is in the fold.
func (p *Positions) Known() <-chan struct{} { return p.known }

// Follow keeps the fold up to date until ctx ends.
func (p *Positions) Follow(ctx context.Context, b *bus.Bus) error {
	return b.Watch(ctx, events.StreamPositions, "tidemark.position.>", func() { close(p.known) }, func(seq uint64, f events.Fact) error {
		if committed, ok := f.(*events.PositionCommitted); ok {
			p.Note(seq, *committed)
		}
		return nil
	})
}

// Note takes what the stream says of a client at a sequence.
//
// A client that was disconnected or removed stays so, whatever it says itself, until
// the owner of the directory lets it in again.
//
// A word that comes after a newer one changes nothing, unless it is the newest ruling. The stream
// keeps one word of a client, so a report can replace a ruling unread: the fold then
// has it only from its publisher, and late.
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

// isRuling reports whether a word decides a client's state, which a report of its position does not.
func isRuling(f events.PositionCommitted) bool {
	return f.Registered || f.State != events.ClientConnected
}

// stays reports whether a client's state outlasts a word that says another.
func stays(was events.ClientState, f events.PositionCommitted) bool {
	switch {
	case f.Registered || f.State == was:
		return false
	case was == events.ClientDisconnected:
		return f.State != events.ClientRemoved
	}
	return was == events.ClientRemoved
}

// client is called under the lock.
func (p *Positions) client(id events.DirectoryID, name string) *client {
	if p.of[id] == nil {
		p.of[id] = map[string]*client{}
	}
	if p.of[id][name] == nil {
		p.of[id][name] = &client{}
	}
	return p.of[id][name]
}

// Pin counts a client as one that needs everything behind a position, whatever is
// said of it, until release is called: it is being let in.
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

// Needed returns the least position that a client of a directory's journal has
// committed, among those that counts says count. Disconnected clients do not, nor does
// the owner, whose checkpoint the trimmer knows. Without clients nothing is needed; until
// it is known which there are, everything is.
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

// Last returns the newest word about a client, and its sequence in the stream; zero: there is none.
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

// Clients returns what is known of a directory's clients, by name. Those that were
// removed are none.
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

// Overruled returns what the stream should say again of a directory's clients: they call
// themselves connected and are not.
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
