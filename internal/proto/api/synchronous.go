package api

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
)

// SyncConfirm tells a primary how far a follower's own journal is safe. It is sent only while
// [events.HeadAdvanced.Confirm] asks for it, so never to a version that does not know it.
const SyncConfirm = "sync.confirm" // Confirmation -> Nothing

// Confirmation is a follower's word that a forced promotion at its site would keep everything up to a mark, also
// after a power cut there.
type Confirmation struct {
	Client string      `json:"client"` // SITE.NODE
	Site   string      `json:"site"`   // its UUID
	Safe   events.Mark `json:"safe"`
	// Unfit says why it cannot promise that; Safe is zero then.
	Unfit Unfitness `json:"unfit,omitempty"`
}

// Unfitness is why a follower confirms nothing.
type Unfitness string

// The reasons.
const (
	UnfitRelaxed    Unfitness = "relaxed"    // its site does not sync its journals
	UnfitIncomplete Unfitness = "incomplete" // its first sync has not ended
	UnfitAside      Unfitness = "aside"      // it has set an image aside
	UnfitRestoring  Unfitness = "restoring"  // it has not applied a restore yet, and may lack the restore point
)

// SynchronyState says whether another site has what was flushed.
type SynchronyState string

// The states of a synchronous directory.
const (
	Synchronous SynchronyState = "synchronous" // another site has everything that was flushed
	Waiting     SynchronyState = "waiting"     // flushes wait for one
	Degraded    SynchronyState = "degraded"    // flushes were answered that no other site is known to have
)

// SynchronyStates lists the states.
func SynchronyStates() []SynchronyState { return []SynchronyState{Synchronous, Waiting, Degraded} }

// Synchrony is how a synchronous directory stands at its primary.
type Synchrony struct {
	State    SynchronyState  `json:"state"`
	WhenAway events.WhenAway `json:"when_away"`
	Since    events.Instant  `json:"since"`
	Why      string          `json:"why,omitempty"` // it is not synchronous
	// Starting is set for the first seconds of waiting after the directory was opened or made synchronous:
	// that is no alarm.
	Starting bool `json:"starting,omitempty"`
	// Confirmed is how far another site has the journal safe, and By the replica that said so.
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
