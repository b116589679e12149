package journal

import (
	"fmt"
	"slices"
)

// State is what a directory is doing at its owner.
type State string

// The states of an owned directory.
const (
	Closed     State = "closed"
	Opening    State = "opening"    // the store and the log are being opened
	Replaying  State = "replaying"  // the log is being applied to the store
	Flushing   State = "flushing"   // a tag is claimed, and unfinished operations are finished
	Ready      State = "ready"      // requests are served
	Importing  State = "importing"  // entries of another journal are imported; other writers wait
	Stopping   State = "stopping"   // no new requests; accepted ones are made safe and applied
	Closing    State = "closing"    // the last checkpoint is taken, and the store is closed
	Restarting State = "restarting" // after an error; it will be reopened soon
	Failed     State = "failed"     // after repeated errors; it will be reopened less often
	Fenced     State = "fenced"     // another writer has taken the directory over
)

// transitions lists the states that may follow each state. doc.go has a diagram.
func transitions() map[State][]State {
	return map[State][]State{
		Closed:     {Opening},
		Opening:    {Replaying, Restarting, Failed, Fenced, Closing},
		Replaying:  {Flushing, Restarting, Failed, Fenced, Closing},
		Flushing:   {Ready, Restarting, Failed, Fenced, Closing},
		Ready:      {Importing, Stopping, Restarting, Failed, Fenced},
		Importing:  {Ready, Stopping, Restarting, Failed, Fenced},
		Stopping:   {Closing},
		Closing:    {Closed},
		Restarting: {Opening, Closing},
		Failed:     {Opening, Closing},
		Fenced:     {Closing},
	}
}

// next returns to if the transition is allowed. Any other transition is a bug.
func next(from, to State) (State, error) {
	if slices.Contains(transitions()[from], to) {
		return to, nil
	}
	return from, fmt.Errorf("a directory cannot go from %s to %s", from, to)
}

// serves reports whether the directory serves requests.
func (s State) serves() bool { return s == Ready || s == Importing }

// broken reports whether the last opening has ended with an error.
func (s State) broken() bool { return s == Restarting || s == Failed || s == Fenced }

// failuresUntilFailed is how many openings in a row must fail before the state is Failed instead of Restarting.
const failuresUntilFailed = 5

// afterFailure returns the state after a number of consecutive failures.
func afterFailure(failures int) State {
	if failures >= failuresUntilFailed {
		return Failed
	}
	return Restarting
}
