package memory

import (
	"context"
	"sync/atomic"
)

// shareMin is what each share may hold however full the pool is: the largest message of a journal.
const shareMin = mib

// Pool is the memory budget that all directories share for the writes that are logged but not applied yet. Such writes
// free their memory by themselves, once they are applied.
//
// A directory that finds the pool full waits only until its own writes are applied, and may then use shareMin bytes.
// That is not enough for a larger write, or for a run, whose parts are applied only together: several directories could
// each hold half of such a write forever. So one directory at a time may overdraw the pool, which means exceeding its
// limit. The pool then holds at most its limit, one such write, and shareMin for each directory.
type Pool struct {
	limit     int64
	used      atomic.Int64
	overdraft *Turns
}

// Share is what one directory holds of a [Pool]. Its methods must not be called concurrently, except for
// [Share.AwaitOverdraft]. Everything fits into a nil Share.
type Share struct {
	pool      *Pool
	used      int
	overdraft *Turn
}

// Fits reports whether n more bytes fit without an overdraft.
func (s *Share) Fits(n int) bool {
	return s == nil || s.used+n <= shareMin || s.pool.used.Load()+int64(n) <= s.pool.limit
}

// AwaitOverdraft waits for the turn to overdraw the pool. Pass it to [Share.Overdraw].
func (s *Share) AwaitOverdraft(ctx context.Context) (*Turn, error) { return s.pool.overdraft.Take(ctx) }

// Overdraw gives the share the turn, which is the permission to exceed the pool's limit, and ends any turn that the
// share had before. The turn lasts until it expires, or until [Share.Set] finds that the share no longer needs it. A
// nil turn only ends the previous one.
func (s *Share) Overdraw(turn *Turn) {
	s.overdraft.End()
	s.overdraft = turn
}

// MayOverdraw reports whether the share has the turn to exceed the pool.
func (s *Share) MayOverdraw() bool { return s.overdraft.lasts() }

// Set records how many bytes one directory holds of the shared pool of memory. One directory at a time may have an
// overdraft, the permission to exceed the pool's limit for a while. Set gives the overdraft up if the pool is within
// its limit. It also does so if the directory holds at most shareMin bytes, because that much needs no overdraft.
// Otherwise any change of the bytes restarts the overdraft's timeout.
func (s *Share) Set(used int) {
	if s == nil {
		return
	}
	all := s.pool.used.Add(int64(used - s.used))
	switch {
	case used <= shareMin || all <= s.pool.limit:
		s.Overdraw(nil) // the share needs no overdraft any more
	case used != s.used:
		s.overdraft.renew() // the holder makes progress
	}
	s.used = used
}
