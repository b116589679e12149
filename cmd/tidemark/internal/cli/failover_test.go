package cli

import (
	"encoding/json"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
)

// storeContexts gives the test the contexts east and west.
func (p *twoSites) storeContexts() {
	p.t.Setenv("XDG_CONFIG_HOME", p.t.TempDir())
	p.must(p.east, "", "context", "add", "east")
	p.must(p.west, "", "context", "add", "west")
}

// expectMove runs a command line, and checks its exit code and the results of its directories.
func expectMove(t *testing.T, line string, wantCode int, want string) {
	t.Helper()
	code, out, messages := tidemark(t, "", strings.Fields(line+" -o json")...)
	var report failover.Report
	err := json.Unmarshal([]byte(out), &report)
	got := strings.Join(lists.Map(report.Directories, func(o failover.Outcome) string { return string(o.Result) }), " ")
	if err != nil || code != wantCode || got != want {
		t.Fatalf("%s: exit code %d, results %q, want %d, %q: %v\n%s%s", line, code, got, wantCode, want, err, messages, out)
	}
}

func TestFailoverChecksFirstAndSkipsWhatIsExcluded(t *testing.T) {
	tier.Long(t)
	p := mirroredPair(t, "vms/a", "vms/b", "vms/excluded")
	p.storeContexts()
	p.must(p.west, "", "mirror", "add", "vms", "--all")
	p.must(p.west, "", "mirror", "remove", "vms/excluded")
	p.must(p.west, "", "mirror", "pause", "vms/b")
	expectMove(t, "--context west failover vms", 5, "planned blocked skipped")
	p.must(p.west, "", "mirror", "resume", "vms/b")
	expectMove(t, "--context west failover vms --dry-run", 0, "planned planned skipped")
	var runs sync.WaitGroup
	for range 2 {
		runs.Go(func() {
			if code, out, messages := tidemark(t, "", "--context", "west", "failover", "vms"); code != 0 {
				t.Errorf("exit code %d: %s%s", code, messages, out)
			}
		})
	}
	runs.Wait()
	expectMove(t, "--context west failover vms", 0, "already_primary already_primary skipped")
	p.must(p.west, "", "dir", "create", "vms/new")
	p.await(p.east, "east follows the pool too", "dir", "info", "vms/new")
}

func TestDirectoryThatIsLeftOutIsNamedAndFetched(t *testing.T) {
	tier.Long(t)
	p := mirroredPair(t, "vms/a")
	p.storeContexts()
	p.must(p.east, "", "image", "create", "vms/new/disk", "--size", "1MiB")
	for _, line := range []string{"--context east mirror demote vms/...", "--context west mirror promote vms"} {
		code, _, messages := tidemark(t, "", strings.Fields(line)...)
		if _, warning, _ := strings.Cut(messages, "PRIMARY NOWHERE"); code != 0 || !strings.Contains(warning, ": vms/new.") {
			t.Fatalf("%s: exit code %d: %s", line, code, messages)
		}
	}
	expectMove(t, "--context west failover vms", 0, "already_primary promoted")
}

func TestAskedCommandNeedsNoNoteAtTheEnd(t *testing.T) {
	a := &advice{}
	c := &cli{adviceNote: a.note}
	c.Messages, c.Redirect = new(strings.Builder), func(text prose.Text) string { a.elsewhere = []string{"west"}; return text.String() }
	c.moveConfig(failover.Goal{}, nil, c.Progress()).Ask("west", []prose.Text{hints.Place{Site: "west"}.Command("mirror", "demote", "vms")})
	if note := a.note(); note != "" {
		t.Error(note)
	}
}

func TestFailedPromotionIsRolledBack(t *testing.T) {
	tier.Long(t)
	p := &twoSites{
		t:    t,
		east: startServe(t, "--data", t.TempDir(), "--site", "east"),
		west: startServe(t, "--data", t.TempDir(), "--site", "west", "--services", "policy,notifier,replayer"),
	}
	p.mirror("vms/a")
	p.storeContexts()
	expectMove(t, "--context west failover vms", 5, "blocked")
	p.must(p.east, "", "mirror", "demote", "vms/a")
	expectMove(t, "--context west failover vms --timeout 12s", 5, "rolled_back")
	p.must(p.east, "", "snap", "create", "vms/a@writable")
}

// Without the consent of a third site, neither a promotion nor its roll-back succeeds.
func TestFailoverDemotesNoMoreAfterAFailedSwitch(t *testing.T) {
	tier.Long(t)
	p := mirroredPair(t, "vms/a", "vms/b", "vms/c", "vms/d", "vms/e", "vms/f")
	north := startServe(t, "--data", t.TempDir(), "--site", "north")
	p.must(north, "", "pool", "create", "vms")
	for _, s := range []*serving{p.east, p.west} {
		p.must(north, p.must(s, "", "mirror", "peer", "create-token", "vms"), "mirror", "peer", "import-token", "vms")
	}
	here := admin.New(admin.Config{URL: p.west.values["nats"]})
	defer here.Close()
	scope, _ := admin.ParsePoolScope("vms")
	loseNorth := sync.OnceFunc(func() { north.stop(t) })
	m, err := failover.New(t.Context(), failover.Config{
		Scope: scope, Here: here, From: admin.New(admin.Config{URL: p.east.values["nats"]}), Timeout: 12 * time.Second,
		Find: func(api.Peer) []*admin.Client { return nil },
		Progress: func(stage string, _, _ int) {
			if stage == "promoting" {
				loseNorth()
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if plan, err := m.Check(t.Context()); err != nil || plan.Err != nil {
		t.Fatal(err, plan.Err)
	}
	report, err := m.Run(t.Context())
	if n := lists.Count(report.Directories, func(o failover.Outcome) bool { return o.Result == failover.NoPrimary }); err == nil || n == 0 || n == len(report.Directories) {
		t.Fatalf("%d directories are primary nowhere: %v", n, err)
	}
}

func TestFailoverOfATreeNeedsTheOtherSitesList(t *testing.T) {
	tier.Long(t)
	p := mirroredPair(t, "vms/a")
	p.storeContexts()
	p.must(p.west, "", "dir", "create", "vms/unknown")
	p.west.stop(t)
	expectMove(t, "--context east failover vms", 5, "already_primary")
	expectMove(t, "--context east failover vms/a", 0, "already_primary")
}
