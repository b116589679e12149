package dashboard

import (
	"fmt"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// saved gives a directory a snapshot of an hour before noon, and a backup of two hours before.
func saved(s *api.Status) {
	s.Contents.Snapshots, s.Contents.LastSnapshot = 2, instant(-3600)
	s.Backups = []api.LastBackup{{ID: "1", Repo: "offsite", Time: instant(-7200), AgeSeconds: 7200}}
}

func TestWhatWouldBeLost(t *testing.T) {
	s := NewState(noon())
	expect := func(risks []Risk, want ...string) {
		t.Helper()
		if got := lists.Map(risks[1:], func(r Risk) string { return fmt.Sprintf("%s %s: %s", r.Level, r.Loss, r.More) }); !slices.Equal(got, want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
	s.ApplySnapshot(snapshot(at(0), replica("vms/a", owned, followed, saved), replica("vms/b", lagging)))
	expect(s.Page(Query{}, at(0)).Risks, "warning 42 s: all 2 covered",
		"notice 1 of 2: 1 would lose up to 1 h", "notice 1 of 2: 1 would lose up to 2 h")
	expect(s.DirectoryPage("vms/b", at(0)).Risks, "warning 42 s: ", "notice Not covered: no snapshot", "unknown Not known: none by this site; see the primary")
	s.ApplyFailure(at(1), "no policy service answers")
	expect(s.DirectoryPage("vms/a", at(2)).Risks, "unknown 1 s: ", "unknown 1 h: ", "unknown 2 h: ")
}

func TestReplacedPrimaryDoesNotDenyItsBackups(t *testing.T) {
	s := NewState(noon())
	s.ApplySnapshot(snapshot(at(0), replica("vms/a", owned, func(s *api.Status) { s.State, s.Replaced = api.StateReplaced, &api.Replacement{Site: "east"} })))
	if r := s.Page(Query{}, at(0)).Risks; r[1].Loss != "Not covered" || r[3].Loss != "Not known" {
		t.Errorf("%+v", r)
	}
}

// One name is one figure, wherever the pages show it.
func TestFiguresAgree(t *testing.T) {
	s := NewState(noon())
	s.ApplySnapshot(snapshot(at(0), replica("vms/a", replicaAtWest(api.ReplicaSilent, 50), saved)))
	journal := api.Space{JournalBytes: 17 << 20, UsedBytes: 17 << 20}
	s.ApplyUsage(overview.Usage{Directories: []overview.DirectoryUsage{
		{Directory: "vms/a", Space: journal, Copies: []api.CopyUsage{{Kind: api.CopyJournal, Space: journal}}},
	}}, at(0))
	p, d := s.Page(Query{}, at(90)), s.DirectoryPage("vms/a", at(90))
	figure := func(name string) string {
		return d.Figures[slices.IndexFunc(d.Figures, func(f Figure) bool { return f.Name == name })].Value
	}
	for want, all := range map[string][]string{
		"17 MiB":  {p.Rows[0].Journal, p.Space.Shares[3].Size, figure("Journal"), d.Space.Shares[3].Size},
		"50 s":    {p.Rows[0].Lag, p.Risks[1].Loss, p.Trends.Graphs[0].Value, figure("Lag"), d.Risks[1].Loss, d.Copies.Rows[1].Cells[3].Text},
		"2 h ago": {p.Rows[0].Backup + " ago", d.Risks[3].Loss + " ago", figure("Last backup to offsite")},
	} {
		if slices.ContainsFunc(all, func(got string) bool { return got != want }) {
			t.Errorf("%q, want %s", all, want)
		}
	}
}

func TestOneCauseIsOneLine(t *testing.T) {
	s := NewState(noon())
	var rows []overview.Row
	for i := range 20 {
		rows = append(rows, replica(fmt.Sprint("vms/d", i), failing))
		s.ApplySnapshot(snapshot(at(i), rows...))
		for _, what := range []events.Lifecycle{events.Failed, events.Closed} {
			s.ApplyEvent(events.LifecycleNoted{Pool: "vms", Path: fmt.Sprint("/d", i), What: what, At: instant(i)})
		}
	}
	p := s.Page(Query{}, at(30))
	if c := p.Concerns[0]; len(p.Concerns) != 1 || len(c.Do) != 1 || c.PartCount != 20 || len(c.Parts) != partsMax || c.Since.Age != "30 s" {
		t.Errorf("concerns %+v", p.Concerns)
	}
	if len(p.Events) != 2 || p.Events[1].Others != 19 {
		t.Errorf("events %+v", p.Events)
	}
}
