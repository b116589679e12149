package follow

import (
	"fmt"
	"time"
)

// State is what a followed directory is doing.
type State string

// The states of a followed directory. They are what mirror status shows.
const (
	Stopped      State = "stopped" // searching for a source, or stopped on request
	Syncing      State = "syncing"
	Resyncing    State = "resync" // filling, or waiting to fill, a staging copy that replaces this one
	Replaying    State = "replaying"
	Errored      State = "error"
	SplitBrain   State = "split_brain"
	Disconnected State = "disconnected" // the source no longer has or retains the messages that this copy needs
)

// transitions lists the permitted successors of each state.
var transitions = map[State][]State{
	Stopped:      {Syncing, Resyncing, Replaying, Errored, SplitBrain, Disconnected},
	Syncing:      {Replaying, Errored, Stopped, SplitBrain, Disconnected},
	Resyncing:    {Stopped, Errored},
	Replaying:    {Stopped, Errored, SplitBrain, Disconnected},
	Errored:      {Stopped},
	SplitBrain:   {Stopped},
	Disconnected: {Stopped},
}

// transition returns to, or from and an error if the change is not permitted.
func transition(from, to State) (State, error) {
	for _, allowed := range transitions[from] {
		if allowed == to {
			return to, nil
		}
	}
	return from, fmt.Errorf("a followed directory cannot go from %s to %s", from, to)
}

// retryGrace is how long a retry still shows the state before it, so that status does not flap.
const retryGrace = 3 * time.Second

// retry is an attempt to follow after a failure; zero while none is under way.
type retry struct {
	after State
	began time.Time
}

// shown returns the state that status shows in place of the actual one.
func (r retry) shown(actual State, now time.Time) State {
	if now.Sub(r.began) < retryGrace {
		return r.after
	}
	return actual
}
