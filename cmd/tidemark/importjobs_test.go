package main

import (
	"slices"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/journaltext"
	"tidemark/events"
)

func TestImportTakesOfJobsOnlyWhatTheyMadeTrue(t *testing.T) {
	disk := journaltext.Named{Image: "disk"}
	merged := events.JobDecided{Ending: events.JobCompleted, Remove: []events.SnapshotID{4, 5}}
	for name, c := range map[string]struct {
		fact    events.Event
		named   journaltext.Named
		kinds   []string
		refusal string
	}{
		"a new job":       {fact: events.JobCreated{Type: events.JobFlatten, Image: 1}, named: disk},
		"a pause":         {fact: events.JobChanged{Paused: true}},
		"an end":          {fact: events.JobConcluded{}},
		"history":         {fact: events.HistoryConfigured{Keep: 1}},
		"a mark":          {fact: events.RestorePointSet{Name: "m"}},
		"dropped points":  {fact: events.RestorePointsDropped{Points: []events.Position{1}}},
		"a cancelled job": {fact: events.JobDecided{Ending: events.JobCancelled}, named: disk},
		"a flatten":       {fact: events.JobDecided{Ending: events.JobCompleted}, named: disk, kinds: []string{"image_flattened"}},
		"a commit": {
			fact: merged, named: journaltext.Named{Image: "disk", Snapshots: []string{"a", "b"}}, kinds: []string{"snapshot_removed", "snapshot_removed"},
		},
		"a commit without names":  {fact: merged, named: disk, refusal: "does not name its snapshots"},
		"a commit without a name": {fact: merged, named: journaltext.Named{Image: "disk", Snapshots: []string{"a", ""}}, refusal: "does not name"},
		"ready":                   {fact: events.JobBecameReady{}, named: disk, refusal: "an active commit became ready"},
		"a pivot":                 {fact: events.JobDecided{Ending: events.JobPivoted}, named: disk, refusal: "an active commit was pivoted"},
		"a restore":               {fact: events.ImageRestored{Image: 1, Names: []string{"disk"}}, named: disk, refusal: "an image was restored"},
	} {
		var text []byte
		for i, e := range []events.Event{events.OperationStarted{Intent: c.fact}, events.OperationFinished{Started: events.At(1, 1)}} {
			var err error
			if text, err = (journaltext.Line{Position: events.At(1, uint32(i+1)), Entry: events.Entry{Event: e}, Named: c.named}).Append(text); err != nil {
				t.Fatal(err)
			}
		}
		x := &executed{}
		err := importing(x, false).importAll(t.Context(), strings.NewReader(string(text)))
		if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) || !slices.Equal(x.kinds, c.kinds) {
			t.Errorf("%s: executed %v, %v; want %v, %q", name, x.kinds, err, c.kinds, c.refusal)
		}
	}
}
