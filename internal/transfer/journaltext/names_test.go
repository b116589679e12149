package journaltext

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
)

// exportedNames does what an export does with the entries from one on, given the names at their end. It returns
// the names of the images that were written, ? for one that has none.
func exportedNames(n *Names, history []events.Event, from int) string {
	passed := NewNames()
	var intents []events.Event
	for i := from; i < len(history); i++ {
		intents = append(intents, passed.Advance(events.At(1, uint32(i)), history[i]))
	}
	for _, intent := range slices.Backward(intents) {
		n.Undo(intent)
	}
	var written []string
	for i := from; i < len(history); i++ {
		if _, is := history[i].(events.Written); is {
			written = append(written, cmp.Or(n.Of(history[i]).Image, "?"))
		}
		n.Advance(events.At(1, uint32(i)), history[i])
	}
	return strings.Join(written, " ")
}

func TestNamesAcrossAPivot(t *testing.T) {
	history := []events.Event{
		1: events.ImageCloned{Image: 2, Name: "trial", Parent: 1, Snapshot: 1},
		2: events.Written{Image: 1},
		3: events.JobCreated{Type: events.JobActiveCommit, Image: 2},
		4: events.Written{Image: 2},
		5: events.JobDecided{Job: events.At(1, 3), Ending: events.JobPivoted},
		6: events.Written{Image: 2},
		7: events.ImageRenamed{Image: 2, From: "disk", To: "root"},
		8: events.Written{Image: 2},
	}
	for name, c := range map[string]struct {
		from   int
		listed bool
		want   string
	}{
		"all of it":                       {1, false, "disk trial disk root"},
		"without the cloning":             {2, true, "? trial disk root"},
		"without the job's creation":      {4, true, "trial disk root"},
		"of a job that nobody knows":      {4, false, "? ? root"},
		"of a clone that nobody can name": {3, false, "? disk root"},
	} {
		n := NewNames()
		n.AddImage(2, "root")
		if c.listed {
			n.AddJob("1.3", "trial", "disk")
		}
		if got := exportedNames(n, history, c.from); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestNamesAcrossARestore(t *testing.T) {
	history := []events.Event{
		1:  events.RestorePointSet{},
		2:  events.Written{Image: 1},
		3:  events.ImageRenamed{Image: 1, From: "disk", To: "other"},
		4:  events.Written{Image: 1},
		5:  events.Written{Image: 2},
		6:  events.ImageRemoved{Image: 2},
		7:  events.ImageRestored{Point: events.At(1, 1), Image: 1, Names: []string{"disk"}},
		8:  events.ImageRestored{Point: events.At(1, 1), Image: 2, Names: []string{"log"}},
		9:  events.Written{Image: 1},
		10: events.Written{Image: 2},
	}
	for from, want := range map[int]string{1: "disk other log disk log", 4: "? ? disk log"} {
		n := NewNames()
		n.AddImage(1, "disk")
		n.AddImage(2, "log")
		if got := exportedNames(n, history, from); got != want {
			t.Errorf("from entry %d: %q, want %q", from, got, want)
		}
	}
}
