package applier

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// Positions holds the commit positions of the followers of this site's journals, as read from the stream POSITIONS. Not
// every follower holds back trimming: see [Positions.Needed].
type Positions struct {
	mu        sync.Mutex
	known     chan struct{} // closed when the stream was read to its end once
	followers map[events.DirectoryID]map[string]*follower
	signals   map[events.DirectoryID]*wait.Signal
}

// follower is the latest state of one follower of a directory's journal.
type follower struct {
	fact events.PositionCommitted
	seq  uint64 // of fact in the stream; zero: no fact yet
	// stateSeq is the sequence of the newest fact that sets the follower's state.
	stateSeq uint64
	// overruled is set if the follower reports itself connected although it was disconnected or removed. The state should
	// then be published again, for readers of the stream that start later.
	overruled bool
	// pins counts the unreleased calls of Pin. They retain the log after the position since.
	pins  int
	since events.Position
	// reporters are the connections that report in the follower's name from other sites.
	reporters reporters
}

// Everything is the trim limit of a log that no follower needs: everything may be trimmed.
const Everything = ^events.Position(0)

// NewPositions returns an empty Positions.
func NewPositions() *Positions {
	return &Positions{
		known: make(chan struct{}), followers: map[events.DirectoryID]map[string]*follower{},
		signals: map[events.DirectoryID]*wait.Signal{},
	}
}

// Signal returns a directory's signal, which Positions notifies on each fact about one of its followers.
func (p *Positions) Signal(id events.DirectoryID) *wait.Signal {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.signals[id] == nil {
		p.signals[id] = new(wait.Signal)
	}
	return p.signals[id]
}

// NotifyAll notifies the signals of all directories.
func (p *Positions) NotifyAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, sig := range p.signals {
		sig.Notify()
	}
}

// Known returns a channel that is closed once the stream has been read to its end.
func (p *Positions) Known() <-chan struct{} { return p.known }

// Follow keeps p up to date by reading the stream POSITIONS, until ctx ends.
func (p *Positions) Follow(ctx context.Context, b *bus.Bus) error {
	caughtUp := func() { close(p.known) }
	return b.Watch(ctx, events.StreamPositions, "tidemark.position.>", caughtUp, func(seq uint64, f events.Fact) error {
		switch f := f.(type) {
		case *events.PositionCommitted:
			p.Record(seq, *f)
		case *events.PositionsSwept:
			p.forget(f.Directories)
		}
		return nil
	})
}

// forget drops all that is known of removed directories.
func (p *Positions) forget(ids []events.DirectoryID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, id := range ids {
		delete(p.followers, id)
		delete(p.signals, id)
	}
}

// Record updates a follower's commit position and state from the fact f, which has the sequence seq in the stream.
//
// A follower that was disconnected or removed stays so, whatever it reports itself, until the directory's owner admits
// it again.
//
// Facts can arrive out of order. The stream retains one fact per follower, so a position report can replace a fact that
// sets the state before that fact is read. The replaced fact then reaches Record only directly from its publisher, and
// late. So the state of a late fact still counts, unless a newer fact has set the state. Any other late fact is
// ignored.
func (p *Positions) Record(seq uint64, f events.PositionCommitted) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.signals[f.Directory].Notify()
	c := p.follower(f.Directory, f.Client)
	newestState := setsState(f) && seq > c.stateSeq
	if newestState {
		c.stateSeq = seq
	}
	was := c.fact.State
	switch {
	case seq > c.seq:
		c.seq = seq
		c.fact = f
		c.overruled = statePersists(was, f)
		if c.overruled {
			c.fact.State = was
		}
	case newestState && !statePersists(was, f): // it is late, so only its state counts
		c.fact.State = f.State
		c.overruled = !c.waitedFor()
	}
}

// setsState reports whether a fact sets a follower's state, which a position report does not.
func setsState(f events.PositionCommitted) bool {
	return f.Registered || f.State != events.ClientConnected
}

// statePersists reports whether a follower remains in its previous state although the fact f names another state. The
// parameter was is that previous state. Until the owner registers it again, a removed follower stays removed, and a
// disconnected follower can only become removed.
func statePersists(was events.ClientState, f events.PositionCommitted) bool {
	switch {
	case f.Registered || f.State == was:
		return false
	case was == events.ClientDisconnected:
		return f.State != events.ClientRemoved
	}
	return was == events.ClientRemoved
}

// follower returns a follower's entry, and creates it if necessary. mu is held.
func (p *Positions) follower(id events.DirectoryID, name string) *follower {
	if p.followers[id] == nil {
		p.followers[id] = map[string]*follower{}
	}
	if p.followers[id][name] == nil {
		p.followers[id][name] = &follower{}
	}
	return p.followers[id][name]
}

// Pin retains the log after a position for a follower that is being admitted, regardless of its state, until release is
// called.
func (p *Positions) Pin(id events.DirectoryID, name string, since events.Position) (release func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.follower(id, name)
	if c.pins == 0 || since < c.since {
		c.since = since
	}
	c.pins++
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		c.pins--
	})
}

// Needed returns the position after which a directory's log must be retained. That is the lowest position that a
// follower has committed, or that [Positions.Pin] holds for a follower that is being admitted. It returns [Everything]
// if no follower needs the log. Until the followers' positions have been read, it returns zero, which allows no
// trimming.
//
// Needed ignores the commit positions of disconnected and removed followers, and of followers for which the function
// counts returns false. It also ignores the follower whose name is in the parameter owner, because the trimmer respects
// the owner's checkpoint anyway.
func (p *Positions) Needed(id events.DirectoryID, owner string, counts func(events.PositionCommitted) bool) events.Position {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !wait.Fired(p.known) {
		return 0
	}
	least := Everything
	now := time.Now()
	for name, c := range p.followers[id] {
		if c.pins > 0 {
			least = min(least, c.since)
		}
		if name != owner && c.waitedFor() && counts(c.fact) {
			least = min(least, c.fact.Mark.Position, p.unpublishedNeed(id, name, now))
		}
	}
	return least
}

// Last returns the newest fact about a follower and its sequence in the stream, or zero if there is none.
func (p *Positions) Last(id events.DirectoryID, name string) (events.PositionCommitted, uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.followers[id][name]; c != nil {
		return c.fact, c.seq
	}
	return events.PositionCommitted{}, 0
}

// waitedFor reports whether the follower may delay the trimming of the journal: it has published a fact, and is neither
// disconnected nor removed.
func (c *follower) waitedFor() bool {
	return c.seq > 0 && c.fact.State != events.ClientDisconnected && c.fact.State != events.ClientRemoved
}

// Followers returns the state of a directory's followers, by name, without removed ones.
func (p *Positions) Followers(id events.DirectoryID) []events.PositionCommitted {
	return p.list(id, func(c *follower) bool { return c.fact.State != events.ClientRemoved })
}

// Records returns how many followers of a site have a record for a directory, including removed ones.
func (p *Positions) Records(id events.DirectoryID, site string) int {
	return len(p.list(id, func(c *follower) bool { return c.fact.Site == site }))
}

// Disconnected returns the names of a directory's followers that the journal does not wait
// for any more, sorted.
func (p *Positions) Disconnected(id events.DirectoryID) []string {
	var names []string
	for _, f := range p.list(id, func(c *follower) bool { return c.fact.State == events.ClientDisconnected }) {
		names = append(names, f.Client)
	}
	return names
}

// Overruled returns the facts that should be published again, because their followers report themselves connected
// although they were disconnected or removed.
func (p *Positions) Overruled(id events.DirectoryID) []events.PositionCommitted {
	return p.list(id, func(c *follower) bool { return c.overruled })
}

// list returns the latest fact of each of a directory's followers for which wanted is true, sorted by name.
func (p *Positions) list(id events.DirectoryID, wanted func(*follower) bool) []events.PositionCommitted {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []events.PositionCommitted
	for _, c := range p.followers[id] {
		if c.seq > 0 && wanted(c) {
			all = append(all, c.fact)
		}
	}
	slices.SortFunc(all, func(a, b events.PositionCommitted) int { return cmp.Compare(a.Client, b.Client) })
	return all
}

// Starts returns the positions in the [events.HistoryStarts] that a directory's followers have reported, leaving out
// the followers at exceptSite. Removed followers are included, because their site keeps its journal while the copy
// moves to another node.
func (p *Positions) Starts(id events.DirectoryID, exceptSite string) (all []events.Position) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.followers[id] {
		if c.fact.Site != exceptSite {
			all = append(all, c.fact.Starts.Positions()...)
		}
	}
	return all
}

const (
	// reporterGrace is how long the log is retained for a copy after its last report, once another connection reports in
	// the same follower's name. A following copy reports every few seconds while it advances. A connection that starts
	// before the follower's commit position is not a restarted process, and gets laggingReporterGrace.
	reporterGrace        = 10 * time.Second
	laggingReporterGrace = time.Minute
	// A connection is forgotten once it has been silent for reporterTimeout, during which the others sent
	// reporterMissedMax reports.
	reporterTimeout   = 10 * time.Minute
	reporterMissedMax = 10
	// reporterReturns is how often each of two connections must report again after another one before they count as two
	// copies. Reports in flight when a link broke may arrive late, so a new connection may report between two dead ones,
	// and return twice.
	reporterReturns = 3
	reportersMax    = 16
)

// reporter is a connection that reports positions in a follower's name.
type reporter struct {
	connection string
	mark       events.Mark // of its last report
	lastSeen   time.Time   // time of that report
	grace      time.Duration
	returns    int // how often it has reported again after another connection
	missed     int // reports of other connections since its last
}

// reporters are the connections that report in a follower's name, the most recent last. A process that restarts or
// reconnects is a new reporter, and the old one falls silent. If both continue, the follower's data folder was copied
// and both copies run.
type reporters []reporter

// withReport returns the list of one follower's connections, updated with a report of the committed mark on the given
// connection. That connection moves to the end of the list, and connections that have long been silent are dropped. If
// a connection reports again after another one, that is counted as a return. Repeated returns of two connections show
// that two copies run under the same name.
func (rs reporters) withReport(connection string, mark events.Mark, now time.Time) reporters {
	r := reporter{connection: connection, grace: reporterGrace}
	if last := len(rs) - 1; last >= 0 && mark.Position < rs[last].mark.Position {
		// A connection that starts before the last reported position is no restarted process. It may be a second copy, so
		// the log is retained for it longer.
		r.grace = laggingReporterGrace
	}

	rest := make(reporters, 0, len(rs)+1)
	for i, other := range rs {
		switch {
		case other.connection == connection:
			r = other
			if i < len(rs)-1 {
				r.returns++
			}
			continue
		case other.missed >= reporterMissedMax && now.Sub(other.lastSeen) >= reporterTimeout:
			continue
		}
		other.missed++
		rest = append(rest, other)
	}

	r.mark = mark
	r.lastSeen = now
	r.missed = 0
	excess := max(0, len(rest)+1-reportersMax) // the oldest are dropped
	return append(rest[excess:], r)
}

// duplicated reports whether two copies run under one follower's name. The evidence is that at least two connections
// have each reported again after another connection, reporterReturns times. After a mere restart the old connection
// would fall silent.
func (rs reporters) duplicated() bool {
	returning := 0
	for _, r := range rs {
		if r.returns >= reporterReturns {
			returning++
		}
	}
	return returning > 1
}

// marks returns the last reported mark of each connection whose copy may still be running, lowest first.
func (rs reporters) marks(now time.Time) []events.Mark {
	var marks []events.Mark
	duplicated := rs.duplicated()
	for i, r := range rs {
		isNewest := i == len(rs)-1
		withinGrace := now.Sub(r.lastSeen) < r.grace
		// Once two copies are confirmed, a connection that has alternated with another counts even after its grace period.
		isDuplicate := duplicated && r.returns > 0
		if isNewest || withinGrace || isDuplicate {
			marks = append(marks, r.mark)
		}
	}
	slices.SortFunc(marks, func(a, b events.Mark) int { return cmp.Compare(a.Position, b.Position) })
	return marks
}

// duplicateSuffix ends the follower name that represents the lagging one of two copies with the same name. No real
// follower can have such a name.
const duplicateSuffix = "@2"

// DuplicateName returns the name under which a follower's second copy is tracked.
func DuplicateName(follower string) string { return follower + duplicateSuffix }

// OriginalName reverses [DuplicateName]. It returns false for any other name.
func OriginalName(follower string) (string, bool) {
	return strings.CutSuffix(follower, duplicateSuffix)
}

// Duplicates describes a follower in whose name more than one copy may report.
type Duplicates struct {
	// Confirmed is set once it is certain that two copies report.
	Confirmed bool
	// Least and Most are the lowest and the highest mark that those copies have committed.
	Least, Most events.Mark
}

// RecordReport records that a connection reports a follower's committed mark. If the follower's data folder was copied,
// two copies may report under the same name, each on its own connection. From this call on, nothing is trimmed that any
// of them may need. The result says whether two copies are confirmed, and has their lowest and highest marks. A report
// with an empty connection is ignored.
func (p *Positions) RecordReport(id events.DirectoryID, name, connection string, mark events.Mark) Duplicates {
	if connection == "" {
		return Duplicates{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	c := p.follower(id, name)
	c.reporters = c.reporters.withReport(connection, mark, now)
	marks := c.reporters.marks(now)
	return Duplicates{Confirmed: c.reporters.duplicated(), Least: marks[0], Most: marks[len(marks)-1]}
}

// unpublishedNeed returns the position after which the log is needed by a possible second copy that reports under a
// follower's name. The stream has only one commit position per name, so it does not show that need. The result is
// [Everything], which holds nothing back, if only one connection reports. It is also [Everything] once the second copy
// is confirmed and has its own fact in the stream. mu is held.
func (p *Positions) unpublishedNeed(id events.DirectoryID, name string, now time.Time) events.Position {
	c := p.followers[id][name]
	if len(c.reporters) < 2 {
		return Everything
	}
	second := p.followers[id][DuplicateName(name)]
	hasOwnFact := second != nil && second.seq > 0 && second.fact.State != events.ClientRemoved
	if c.reporters.duplicated() && hasOwnFact {
		return Everything
	}
	return c.reporters.marks(now)[0].Position
}

// Duplicated reports whether two copies report in a follower's name.
func (p *Positions) Duplicated(id events.DirectoryID, name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.followers[id][name]
	return c != nil && c.reporters.duplicated()
}
