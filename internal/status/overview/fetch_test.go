package overview

import (
	"context"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// A brief status is trusted only if the hosts have what the map assigns to them. A host that hangs is reported, and
// hides no other.
func TestReportsCoverTheMap(t *testing.T) {
	held := []api.Held{{Node: "n1", Service: "replayer", Directories: 3}, {Node: "n2", Service: "replayer", Directories: 2}}
	n1, n2 := [2]string{"n1", "replayer"}, [2]string{"n2", "replayer"}
	silent := func(err error) []Silence {
		return []Silence{{api.Instance{Node: "n2", Service: "replayer"}, err}}
	}
	for name, c := range map[string]struct {
		reports  Reports
		covers   bool
		warnings int
	}{
		"as many":       {Reports{Held: map[[2]string]int{n1: 3, n2: 2}}, true, 0},
		"more":          {Reports{Held: map[[2]string]int{n1: 4, n2: 2}}, true, 0}, // it releases one
		"one is missed": {Reports{Held: map[[2]string]int{n1: 3, n2: 1}}, false, 0},
		"one hangs":     {Reports{Held: map[[2]string]int{n1: 3}, Silent: silent(context.DeadlineExceeded)}, true, 1},
		"one is gone":   {Reports{Held: map[[2]string]int{n1: 3}, Silent: silent(fmt.Errorf("asked: %w", nats.ErrNoResponders))}, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			if got := c.reports.covers(api.Summary{Held: held}); got != c.covers {
				t.Errorf("covered: %v", got)
			}
			if got := c.reports.Warnings(); len(got) != c.warnings {
				t.Errorf("warnings %+v", got)
			}
		})
	}
}

// While a directory moves two holders may name it: the one that is further counts.
func TestTheFurtherHolderCounts(t *testing.T) {
	status := func(node string, entry uint32) api.ReportedStatus {
		return api.ReportedStatus{ID: "d", Node: node, Position: events.Mark{Position: events.At(1, entry)}}
	}
	for _, order := range [][]api.ReportedStatus{{status("old", 3), status("new", 5)}, {status("new", 5), status("old", 3)}} {
		r := Reports{Statuses: map[events.DirectoryID]api.ReportedStatus{}}
		for _, s := range order {
			r.add(s)
		}
		if got := r.Rows([]api.Directory{{ID: "d"}, {ID: "e", State: Stalled, Error: "no node"}}); got[0].Node != "new" || got[1].State != Stalled || got[1].Error.String() != "no node" {
			t.Errorf("%+v", got)
		}
	}
}
