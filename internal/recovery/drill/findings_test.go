package drill

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest"
	"tidemark/internal/guest/definition"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
	"tidemark/internal/recovery/plan"
)

// checkedRun returns a drill of vms/a and vms/b after its check.
func checkedRun(t *testing.T, settings string, found plan.Readiness) *run {
	t.Helper()
	file := filepath.Join(t.TempDir(), "plan.toml")
	if err := os.WriteFile(file, []byte("scope = 'vms'\n"+settings), 0o600); err != nil {
		t.Fatal(err)
	}
	p, err := plan.Read(file)
	if err != nil {
		t.Fatal(err)
	}
	r := &run{plan: p, found: found, guests: map[string]*candidate{}}
	for _, name := range []string{"vms/a", "vms/b"} {
		r.guests[name] = newCandidate(api.Directory{Name: name}, found)
	}
	return r
}

// demandOnce checks that a report's page has each text exactly once.
func demandOnce(t *testing.T, r Report, texts ...string) {
	t.Helper()
	page, err := r.HTML(func(text any) string {
		return hints.Redirect(prose.Of(text), func(hints.Step) string { return "--context west" })
	})
	for _, text := range texts {
		if n := strings.Count(string(page), text); err != nil || n != 1 {
			t.Errorf("the page has %q %d times: %v\n%s", text, n, err, page)
		}
	}
}

func TestEveryFindingOfTheCheckIsReportedOnce(t *testing.T) {
	for _, names := range [][]string{nil, {"vms/a"}, {"vms/b"}, {"vms/a", "vms/b"}, {"vms/other"}} {
		remarks := failover.Remarks{{Text: "a flaw", Names: names, Commands: []prose.Text{hints.Command("status")}}}
		for _, found := range []plan.Readiness{{Problems: remarks}, {Warnings: remarks}} {
			r := checkedRun(t, "guests.b.start = false", found)
			r.leaveOff()
			r.reportOtherFindings()
			for _, g := range r.guests {
				g.State = plan.Up
				r.report.Guests = append(r.report.Guests, g.Guest)
			}
			if r.report.conclude(time.Now()); r.report.Passed != (found.Problems == nil) {
				t.Errorf("%+v gives %+v", found, r.report)
			}
			if !r.report.Passed || len(names) < 2 { // each guest has its own notes
				demandOnce(t, r.report, "a flaw", "<code>tidemark --context west status</code>")
			}
		}
	}
}

func TestPageOfAMoveHasEachErrorOnceAndItsCommands(t *testing.T) {
	var moved plan.Report
	moved.Left.Add("", "look", hints.Here("plan", "check", "p"))
	for _, name := range []string{"vms/a", "vms/b"} {
		moved.Guests = append(moved.Guests, plan.Result{Guest: name, State: plan.NotStarted, Detail: "no network"})
		moved.Timeline = append(moved.Timeline, plan.Step{Guest: name, Error: "no network"})
	}
	moved.Timeline = append(moved.Timeline, plan.Step{Error: "exit status 3"})
	r := OfMove(plan.Config{Plan: new(plan.Plan)}, moved, fmt.Errorf("2 of 2 guests %w; vms/a: no network", plan.ErrNotUp))
	demandOnce(t, r, "no network", "exit status 3", "plan check p</code>")
}

func TestStartOfTheCopyAddsOnlyWhatIsNew(t *testing.T) {
	g := checkedRun(t, "", plan.Readiness{
		Guests:   []plan.Prospect{{Guest: "vms/a", Omitted: []string{"tap", "hostdev"}}},
		Warnings: failover.Remarks{{Text: "a skips vdb", Names: []string{"vms/a"}}, {Text: plan.LeftOut + "tap, hostdev", Names: []string{"vms/a"}}},
	}).guests["vms/a"]
	g.definition, g.clone = &definition.Definition{Name: "a"}, events.DirectoryName{Pool: "vms", Path: "/drill/a"}
	g.assessStart(guest.Started{Name: "copy", Omitted: []string{"hostdev"}, Warnings: []prose.Text{"copy skips vdb", "no hook"}, HookWarning: "no hook"}, "host")
	if got := slices.Concat(lists.Map(g.Omitted, prose.Text.String), lists.Map(g.Notes, prose.Text.String), lists.Map(g.Problems, prose.Text.String)); !slices.Equal(got, []string{"tap", "hostdev", "a skips vdb", plan.LacksHook("host")}) {
		t.Errorf("%q", got)
	}
}

func TestReportSaysWhatWasNotTried(t *testing.T) {
	for want, change := range map[string]func(*run){
		"":                        func(*run) {},
		"hooks":                   func(r *run) { r.plan.Groups = []plan.Group{{After: plan.Command{"x"}}} },
		"own check of vms/a":      func(r *run) { r.plan.Check.Port = ":22" },
		"devices of vms/a":        func(r *run) { r.guests["vms/a"].mapped = true },
		"own definition of vms/a": func(r *run) { r.found.Guests[0].Retained = true },
		"would choose for vms/a":  func(r *run) { r.found.Guests[0].Hypervisor = "other" },
		"that moment":             func(r *run) { r.Moment = "noon" },
	} {
		r := checkedRun(t, "check.command = 'x'", plan.Readiness{Guests: []plan.Prospect{{Guest: "vms/a"}}})
		r.guests["vms/a"].Domain = "copy"
		change(r)
		demandOnce(t, Report{Untried: r.untried()}, "promoting the replicas")
		if _, got, _ := strings.Cut(strings.Join(r.untried(), ";"), "real networks"); !says(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestDrillCountsNoGuestThatAFailoverWouldNotStart(t *testing.T) {
	r := checkedRun(t, "", plan.Readiness{OnlyDisks: []string{"vms/b"}, Warnings: failover.Remarks{{Text: "only the disks move: a clone", Names: []string{"vms/b"}}}})
	r.leaveOff()
	if r.reportOtherFindings(); r.guests["vms/a"] == nil || r.guests["vms/b"] != nil {
		t.Errorf("the guests: %v", r.guests)
	}
	demandOnce(t, r.report, "vms/b: only the disks move")
}
