package events

import (
	"cmp"
	"time"
)

// The range of a [FailureTimeout]. The default is the least, because a lease must have run out.
const (
	FailureTimeoutDefault = 3 * time.Second
	FailureTimeoutMax     = 30 * time.Second
)

// FailureTimeout is about how long a node of a cluster may be silent before the others go on without it; zero is the
// default. It lengthens waits and never [LeaseTerm], so fencing is safe while nodes disagree on it.
type FailureTimeout time.Duration

// Duration returns the timeout that is in force.
func (f FailureTimeout) Duration() time.Duration {
	return cmp.Or(time.Duration(f), FailureTimeoutDefault)
}

// Scale lengthens a wait that suits the default timeout in proportion. It never shortens one.
func (f FailureTimeout) Scale(wait time.Duration) time.Duration {
	return max(wait, time.Duration(float64(wait)*(float64(f)/float64(FailureTimeoutDefault))))
}
