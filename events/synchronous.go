package events

// WhenAway is how the flushes of a synchronous directory behave while no other site confirms them. It is empty for a
// directory that is not synchronous.
type WhenAway string

// The behaviours of flushes without a confirmation.
const (
	AwayWait    WhenAway = "wait"    // they are not answered
	AwayDegrade WhenAway = "degrade" // they are answered once they are safe at this site
)

// Lifecycle events of a synchronous directory, published by its primary. For the two that begin a condition, Detail is
// the reason.
const (
	SynchronousWaiting  Lifecycle = "synchronous_waiting" // flushes wait for another site
	SynchronousResumed  Lifecycle = "synchronous_resumed"
	SynchronousDegraded Lifecycle = "synchronous_degraded" // flushes are answered without another site
	SynchronousRestored Lifecycle = "synchronous_restored"
)
