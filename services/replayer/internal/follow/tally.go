package follow

import (
	"errors"

	"tidemark/internal/base/fault"
)

// failedAttemptsMax is how many attempts in a row must fail before the directory counts as failed: about ten seconds.
const failedAttemptsMax = 10

// failureCounts counts the failures and recoveries of a directory since this node acquired it. A failure counts once,
// not at each attempt.
type failureCounts struct {
	failures, recoveries uint64
	tries                int // that failed in a row
	failing              bool
}

// failed records a failed attempt. A source that is busy or not ready is not a failure, and neither is disabled
// mirroring. An error that needs an operator is a failure at once.
func (c *failureCounts) failed(err error) {
	code := fault.CodeOf(err)
	_, _, permanent := NeedsOperator(err)
	permanent = permanent || errors.Is(err, ErrDisconnected)
	if c.failing || errors.Is(err, ErrMirroringOff) || !permanent && (code == fault.Busy || code == fault.NotReady) {
		return
	}
	if c.tries++; permanent || c.tries >= failedAttemptsMax {
		c.failing = true
		c.failures++
	}
}

// succeeded records that the directory is replaying.
func (c *failureCounts) succeeded() {
	if c.failing {
		c.recoveries++
	}
	c.tries, c.failing = 0, false
}
