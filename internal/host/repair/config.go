package repair

import (
	"log/slog"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/store"
)

// Config is what a [Repairer] needs.
type Config struct {
	Store  *store.Store
	Others Copies
	Tally  *Tally
	Log    *slog.Logger
	Emit   Emit
	// Timeouts are the time limits; the zero value means [DefaultTimeouts].
	Timeouts Timeouts
}

// Timeouts are the time limits of repairs.
type Timeouts struct {
	// Read bounds the wait of one read. Guests commonly give a request up after 30 s.
	Read time.Duration
	// Wait is how long a copy that lags or does not answer is waited for.
	Wait time.Duration
	// Site bounds a request to a copy of this site, and Peer one to another site, including the connection.
	Site, Peer time.Duration
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{Read: 15 * time.Second, Wait: 4 * time.Second, Site: 3 * time.Second, Peer: 10 * time.Second}
}

// shared is what the attempts of a [Repairer] have in common.
type shared struct {
	Config
	in           *store.Integrity
	events       *announcer
	silent, lags delays
	changed      wait.Signal
}

// Record counts and announces repaired blocks. It is exported for callers that overwrite blocks themselves.
func (s *shared) Record(r Repaired) {
	if r.Blocks > 0 {
		s.Tally.repaired.Add(r.Blocks)
		s.events.add(r)
		s.changed.Notify()
	}
}

// Changed returns a channel that is closed at the next repair.
func (s *shared) Changed() <-chan struct{} { return s.changed.Watch() }

// Total returns how many blocks of the node's copy were repaired since the node took its seat.
func (s *shared) Total() uint64 { return s.Tally.Repaired() }
