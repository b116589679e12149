package streamrepair

import (
	"fmt"
	"testing"

	"tidemark/events"
)

// A seat that was vacated is not said to be held, and the one that a take-over left is.
func TestSeatsAfterATakeOver(t *testing.T) {
	t.Parallel()
	d := leftWith(t, events.StreamDirectories, 1, nil,
		&events.DirectoryCreated{Directory: "d", Pool: "vms", Path: "/a"},
		&events.DirectoryMapped{Directory: "d", Pool: "vms", Node: "n1", Role: events.Master, Epoch: 1},
		&events.CopyMapped{Directory: "d", Pool: "vms", Node: "n2", Role: events.Master, Epoch: 2},
		&events.CopyMapped{Directory: "d", Pool: "vms", Node: "n3", Role: events.Slave, Epoch: 3},
		&events.CopyUnmapped{Directory: "d", Pool: "vms", Node: "n3"},
		&events.DirectoryMapped{Directory: "d", Pool: "vms", Node: "n2", Role: events.Master, Epoch: 5, TakeOver: &events.TakeOver{From: "n1"}},
	).directories()["d"]
	got := ""
	for _, s := range d.seats() {
		if s.node != "" {
			got += fmt.Sprintln(s.id.Token(), s.node, s.epoch)
		}
	}
	if want := "d n2 5\nd@n1 n1 4\n"; got != want {
		t.Errorf("the seats are %q, want %q", got, want)
	}
}
