package state

import (
	"testing"

	"tidemark/events"
)

// A paused copy is kept where it is: at another node there would be none.
func TestPausedReplicasAreNotMoved(t *testing.T) {
	f := newFleet(t, "a")
	f.track("p", 0, 6)
	f.settle()
	for id := range f.state.Directories {
		f.publish(events.StreamDirectories, &events.DirectoryConfigured{Directory: id, Pool: "p", Paused: true})
	}
	f.pass(DefaultThrottle)
	f.join("b")
	f.settle()
	if f.moves != 0 {
		t.Errorf("%d moved", f.moves)
	}
}
