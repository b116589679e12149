package applier

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
)

const (
	// voiceKept is how long the log is kept for a copy after its last word, when another
	// connection speaks in the client's name: a copy that follows says something every few
	// seconds while there is something to say. Who begins behind what the client had committed
	// is no process that was started again, and is given voiceBehindKept.
	voiceKept       = 10 * time.Second
	voiceBehindKept = time.Minute
	// A connection is forgotten that said nothing for voiceSilence, and while the others said
	// voiceMissed things.
	voiceSilence = 10 * time.Minute
	voiceMissed  = 10
	// voiceReturns is how often each of two connections must have spoken again, after another one
	// had, before they are two copies. What was under way when a link broke may arrive late: so
	// one that is dialled anew may speak between two that are gone, and come back twice.
	voiceReturns = 3
	voicesMax    = 16
)

// voice is a connection by which somebody speaks in a client's name.
type voice struct {
	connection string
	mark       events.Mark // that it has said last
	heard      time.Time   // when that was
	kept       time.Duration
	returns    int // how often it has spoken again after another one
	missed     int // what others have said since
}

// voices are those who speak in a client's name, the last one at the end. A process that is
// started again, or dials anew, is another voice than before, and the old one falls silent. When
// both go on, the client's data folder was copied and both copies run.
type voices []voice

// said returns the voices after another word.
func (v voices) said(connection string, mark events.Mark, now time.Time) voices {
	s := voice{connection: connection, kept: voiceKept}
	if last := len(v) - 1; last >= 0 && mark.Position < v[last].mark.Position {
		s.kept = voiceBehindKept
	}
	rest := make(voices, 0, len(v)+1)
	for i, other := range v {
		switch {
		case other.connection == connection:
			s = other
			if i < len(v)-1 {
				s.returns++
			}
			continue
		case other.missed >= voiceMissed && now.Sub(other.heard) >= voiceSilence:
			continue
		}
		other.missed++
		rest = append(rest, other)
	}
	s.mark, s.heard, s.missed = mark, now, 0
	return append(rest[max(0, len(rest)+1-voicesMax):], s)
}

// twice reports whether two copies speak.
func (v voices) twice() bool {
	returning := 0
	for _, s := range v {
		if s.returns >= voiceReturns {
			returning++
		}
	}
	return returning > 1
}

// marks returns what those have said that may still run, lowest first.
func (v voices) marks(now time.Time) []events.Mark {
	var marks []events.Mark
	twice := v.twice()
	for i, s := range v {
		if i == len(v)-1 || now.Sub(s.heard) < s.kept || twice && s.returns > 0 {
			marks = append(marks, s.mark)
		}
	}
	slices.SortFunc(marks, func(a, b events.Mark) int { return cmp.Compare(a.Position, b.Position) })
	return marks
}

// secondMark ends the name of a client that stands for the copy that is behind, of two that
// speak in one name. No client can call itself so.
const secondMark = "@2"

// SecondOf returns the name under which a client's second copy is kept.
func SecondOf(client string) string { return client + secondMark }

// FirstOf returns the client that a second copy's name is of; false: it is none.
func FirstOf(client string) (string, bool) { return strings.CutSuffix(client, secondMark) }

// Twins is what is known of a client in whose name more than one copy may speak.
type Twins struct {
	// Twice is set once it is certain that two do.
	Twice bool
	// Least and Most are what the copy that is furthest behind has committed, and the one that is
	// furthest ahead.
	Least, Most events.Mark
}

// Said notes that somebody says by a connection that a client has committed a mark. From then on
// nothing is trimmed that this copy, or another one which speaks in the client's name, may need.
// Nobody is told apart who says it over no connection.
func (p *Positions) Said(id events.DirectoryID, name, connection string, mark events.Mark) Twins {
	if connection == "" {
		return Twins{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	c := p.client(id, name)
	c.voices = c.voices.said(connection, mark, now)
	marks := c.voices.marks(now)
	return Twins{c.voices.twice(), marks[0], marks[len(marks)-1]}
}

// unsaid returns the position that a copy may need which speaks in a client's name, and which
// the stream does not have: nobody knows yet that there are two. It is called under the lock.
func (p *Positions) unsaid(id events.DirectoryID, name string, now time.Time) events.Position {
	c := p.of[id][name]
	second := p.of[id][SecondOf(name)]
	if len(c.voices) < 2 || c.voices.twice() && second != nil && second.seq > 0 && second.fact.State != events.ClientRemoved {
		return Everything
	}
	return c.voices.marks(now)[0].Position
}

// Twice reports whether two copies speak in a client's name.
func (p *Positions) Twice(id events.DirectoryID, name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.of[id][name]
	return c != nil && c.voices.twice()
}
