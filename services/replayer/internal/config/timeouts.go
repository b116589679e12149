package config

import "time"

// Timeouts are the time limits of the service. Only tests set other values than [DefaultTimeouts].
//
// The struct tag marks the timeouts that expire in normal operation: they pace work, or end the wait for a lost reply.
type Timeouts struct {
	// Stall is how long a lagging copy may make no progress, or its primary may be silent, before an alarm is raised.
	Stall time.Duration
	// Slow is how long a standby may have a large backlog before it counts as slow.
	Slow time.Duration
	// Verify is how long a verification waits for an unreachable source.
	Verify time.Duration
	// Reseat is how long a request at a soft master waits for a copy that is not served.
	Reseat time.Duration
	// Vacant is how long the journal continues to wait for a standby that has lost its seat. A live node has removed the
	// standby's files by then, and reported that.
	Vacant time.Duration
	// Crowded is how long writers may lack disk space before an unfinished first sync or resync drops its data to make
	// space. Writers wait three times as long before they fail.
	Crowded time.Duration

	// Request bounds one request. For another site, four round trips are added to this and the next three timeouts.
	Request time.Duration `expires:"normally"`
	// Fetch bounds the wait for the next part of an object.
	Fetch time.Duration `expires:"normally"`
	// VerifyRequest bounds one request of a verification, for which the source may have to read a lot of data.
	VerifyRequest time.Duration `expires:"normally"`
	// Confirm is how long a confirmation may go unanswered before it is repeated.
	Confirm time.Duration `expires:"normally"`
	// Handover is how long a follower waits for another process at the source to continue its feed.
	Handover time.Duration `expires:"normally"`
	// OtherPeers is how long a follower waits for the other peers after one that is not primary has replied.
	OtherPeers time.Duration `expires:"normally"`
	// OwnerRequest bounds a request to the owner, or to the site's journal.
	OwnerRequest time.Duration `expires:"normally"`
	// Discard bounds the requests to a directory's host before a copy is deleted. Requests to this node about the
	// directory wait meanwhile.
	Discard time.Duration `expires:"normally"`
	// Export is how long an export waits for its copy to catch up.
	Export time.Duration `expires:"normally"`
	// Close is how long a follower whose disk hangs may take to close before its release abandons it.
	Close time.Duration `expires:"normally"`
	// SourceSearch is the interval at which a follower of a site that is not primary searches for a better source. It
	// continues to follow meanwhile.
	SourceSearch time.Duration `expires:"normally"`
	// ReopenBackoff is the longest pause before a copy that failed is opened again.
	ReopenBackoff time.Duration `expires:"normally"`
	// StuckBackoff is the pause between attempts to follow when the failure needs an operator.
	StuckBackoff time.Duration `expires:"normally"`
	// Drain is how long a stopping follower may take to make the received messages safe.
	Drain time.Duration `expires:"normally"`
	// Level is how long a resync tries to catch up with a source that stays far ahead. The staging copy is consistent by
	// then, and catches up after it has replaced the old copy.
	Level time.Duration `expires:"normally"`
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{
		Stall:         10 * time.Second,
		Slow:          10 * time.Second,
		Verify:        time.Minute,
		Reseat:        time.Minute,
		Vacant:        time.Minute,
		Crowded:       10 * time.Second,
		Request:       5 * time.Second,
		Fetch:         20 * time.Second,
		VerifyRequest: 30 * time.Second,
		Confirm:       time.Second,
		Handover:      5 * time.Second,
		OtherPeers:    time.Second,
		OwnerRequest:  2 * time.Second,
		Discard:       3 * time.Second,
		Export:        10 * time.Second,
		Close:         time.Second,
		SourceSearch:  5 * time.Second,
		ReopenBackoff: 5 * time.Second,
		StuckBackoff:  10 * time.Second,
		Drain:         10 * time.Second,
		Level:         10 * time.Second,
	}
}

// The backoff between attempts to follow doubles from RetryBackoffMin to RetryBackoffMax. It is short so that replay
// resumes soon after a link returns.
const (
	RetryBackoffMin = 250 * time.Millisecond
	RetryBackoffMax = 750 * time.Millisecond
)
