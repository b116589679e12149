package events

import (
	"cmp"
	"time"
)

// The range of a [FailureTimeout]. The default is also the minimum, because a lease must have time to expire.
const (
	FailureTimeoutDefault = 3 * time.Second
	FailureTimeoutMax     = 30 * time.Second
)

// FailureTimeout is roughly how long a node of a cluster may be silent before the others continue without it. Zero
// means the default. It lengthens waits but never [LeaseTerm], so fencing stays safe if nodes have different values.
type FailureTimeout time.Duration

// Duration returns the effective timeout.
func (f FailureTimeout) Duration() time.Duration {
	return cmp.Or(time.Duration(f), FailureTimeoutDefault)
}

// Scale lengthens a wait that was chosen for the default timeout, in proportion to f. It never shortens it.
func (f FailureTimeout) Scale(wait time.Duration) time.Duration {
	return max(wait, time.Duration(float64(wait)*(float64(f)/float64(FailureTimeoutDefault))))
}
