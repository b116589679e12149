package events

// WhenAway says what the flushes of a synchronous directory do while no other site confirms them. It is empty
// for a directory that is not synchronous.
type WhenAway string

// What flushes do meanwhile.
const (
	AwayWait    WhenAway = "wait"    // they are not answered
	AwayDegrade WhenAway = "degrade" // they are answered once they are safe at this site
)

// Turns of a synchronous directory, noted by its primary. Detail of those that last says why.
const (
	SynchronousWaiting  Lifecycle = "synchronous_waiting" // flushes wait for another site
	SynchronousResumed  Lifecycle = "synchronous_resumed"
	SynchronousDegraded Lifecycle = "synchronous_degraded" // flushes are answered without it
	SynchronousRestored Lifecycle = "synchronous_restored"
)
