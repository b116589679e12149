package dashboard

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/base/lists"
	"tidemark/internal/cluster/site"
)

func TestAxes(t *testing.T) {
	for want, a := range map[string]axis{
		"0, 0.5 s, 1 s":                  secondsAxis(1),
		"0, 20 s, 40 s, 60 s":            secondsAxis(42),
		"0, 1 min, 2 min, 3 min":         secondsAxis(170),
		"0, 10 h, 20 h, 30 h":            secondsAxis(86400),
		"0, 5 MiB/s, 10 MiB/s":           bytesAxis(0, 9<<20, "/s"),
		"74 GiB, 75 GiB, 76 GiB, 77 GiB": bytesAxis(74<<30+5, 77<<30-5, ""),
	} {
		if got := strings.Join(lists.Map(a.ticks(), func(t Tick) string { return t.Text }), ", "); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

// The graphs are recorded without a page, outlast the process, and show when it did not run.
func TestGraphsAcrossARestart(t *testing.T) {
	folder := t.TempDir()
	run := func(from, to int) *State {
		s, err := New(Deps{Node: site.Node{Data: folder}, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		for i := from; i <= to; i += 5 {
			s.Record(snapshot(at(i), replica("vms/a", lagging)).Survey)
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		s.saveLoop(ended)
		s.state.ApplySnapshot(snapshot(at(to), replica("vms/a", lagging)))
		return s.state
	}
	run(30, 60)
	s := run(150, 300)
	if lag := s.Page(Query{}, at(300)).Trends.Graphs[0]; !slices.Equal(lag.Gaps, []Gap{{"20.0", "30.0"}}) || strings.Count(lag.Lines[0].Path, "M") != 2 {
		t.Errorf("five minutes: %+v", lag)
	}
	if day := s.Page(Query{Period: "24h"}, at(3600)).Trends; len(day.Graphs[0].Gaps) != 2 || day.Times[0].Text != "18:00" {
		t.Errorf("a day that ends with silence: %+v", day)
	}
	if err := os.WriteFile(filepath.Join(folder, trendsFile), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	if day := run(400, 405).day; len(day) != 1 {
		t.Errorf("after damage: %v", day)
	}
}
