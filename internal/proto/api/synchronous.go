package api

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
)

// SyncConfirm reports to a primary how far a follower's own journal is safe. It is sent only while
// [events.HeadAdvanced.Confirm] requests it, so never to a release that lacks it.
const SyncConfirm = "sync.confirm" // Confirmation -> Nothing

// Confirmation is a follower's promise that a forced promotion at its site would preserve everything up to a mark, even
// after a power cut there.
type Confirmation struct {
	Client string      `json:"client"` // SITE.NODE
	Site   string      `json:"site"`   // its UUID
	Safe   events.Mark `json:"safe"`
	// Unfit is why the follower cannot promise that. Safe is then zero.
	Unfit Unfitness `json:"unfit,omitempty"`
}

// Unfitness is why a follower confirms nothing.
type Unfitness string

// The reasons for confirming nothing.
const (
	UnfitRelaxed    Unfitness = "relaxed"    // its site does not sync its journals
	UnfitIncomplete Unfitness = "incomplete" // its first sync has not ended
	UnfitAside      Unfitness = "aside"      // it has quarantined an image
	UnfitRestoring  Unfitness = "restoring"  // it has not applied a restore yet, and may lack the restore point
)

// SynchronyState is whether another site has the flushed writes.
type SynchronyState string

// The states of a synchronous directory.
const (
	Synchronous SynchronyState = "synchronous" // another site has everything that was flushed
	Waiting     SynchronyState = "waiting"     // flushes wait for another site
	Degraded    SynchronyState = "degraded"    // flushes were acknowledged that no other site is known to have
)

// SynchronyStates lists the states.
func SynchronyStates() []SynchronyState { return []SynchronyState{Synchronous, Waiting, Degraded} }

// Synchrony is the status of a synchronous directory at its primary.
type Synchrony struct {
	State    SynchronyState  `json:"state"`
	WhenAway events.WhenAway `json:"when_away"`
	Since    events.Instant  `json:"since"`
	Why      string          `json:"why,omitempty"` // it is not synchronous
	// Starting is set for the first seconds of waiting after the directory was opened or made synchronous. That raises no
	// alarm.
	Starting bool `json:"starting,omitempty"`
	// Confirmed is how far the journal is safe at another site, and By the replica that confirmed it.
	Confirmed events.Position `json:"confirmed,omitzero"`
	By        string          `json:"confirmed_by,omitempty"`
}

func (r JournalSetRequest) checkSynchronous() error {
	switch {
	case r.WhenAway == "":
	case r.WhenAway != events.AwayWait && r.WhenAway != events.AwayDegrade:
		return fault.New(fault.Usage, "--when-away %.40q: say wait or degrade", string(r.WhenAway))
	case r.Synchronous != nil && !*r.Synchronous:
		return fault.New(fault.Usage, "--when-away is for a synchronous directory: leave it out with --synchronous=false")
	}
	return nil
}
