package cli

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/largesite"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/notifier"
	"tidemark/services/notifier/dashboard"
	"tidemark/services/policy"
)

// largeSite is a site whose policy and notifier run in the test's process, and whose nodes
// are simulated.
func largeSite(t *testing.T, directories, nodes int) (large *largesite.Site, at string, page http.Handler) {
	t.Helper()
	s := sitetest.Start(t, "east")
	start := time.Now()
	large = largesite.New(t, s, directories, nodes)
	t.Logf("%d directories on %d nodes are in the log after %s", directories, nodes, time.Since(start))
	board, err := dashboard.New(dashboard.Deps{Bus: s.Bus, Node: s.Node, Log: s.Log})
	if err != nil {
		t.Fatal(err)
	}
	run := func(run func(context.Context) error) {
		done := make(chan error, 1)
		go func() { done <- run(t.Context()) }()
		t.Cleanup(func() {
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	}
	for _, service := range []interface {
		Run(context.Context) error
		Ready() <-chan struct{}
	}{
		policy.New(policy.Deps{Bus: s.Bus, Node: s.Node, Log: s.Log, Timeouts: sitetest.Timeouts(t, policy.DefaultTimeouts())}), notifier.New(notifier.Deps{Bus: s.Bus, Node: s.Node, Log: s.Log, Timeouts: sitetest.Timeouts(t, notifier.DefaultTimeouts())}),
	} {
		run(service.Run)
		<-service.Ready()
	}
	run(board.Run)
	return large, s.Server.URL(), board.Handler()
}

// The status of a site with many directories comes promptly: the unusual ones for a person, all of
// them for a program.
func TestManyDirectoriesAreTold(t *testing.T) {
	tier.Long(t)
	const bound = 200 * time.Millisecond
	directories := tier.Rounds(2000)
	if os.Getenv(sitetest.NumbersVariable) != "" {
		directories = 10_000
	}
	large, at, page := largeSite(t, directories, 50)
	run := func(args ...string) (out string, took time.Duration) {
		t.Helper()
		best := time.Hour
		for range 5 {
			start := time.Now()
			code, text, messages := tidemark(t, "", append(args, "--nats-url", at)...)
			if code != 0 {
				t.Fatalf("%v: exit code %d: %s", args, code, messages)
			}
			out, best = text, min(best, time.Since(start))
		}
		t.Logf("%v of %d directories: %s, %d bytes", args, directories, best, len(out))
		return out, best
	}
	out, took := run("status")
	sitetest.Within(t, "status", took, bound)
	if lines := strings.Count(out, "\n"); lines > screenLines || strings.Contains(out, "ATTENTION") {
		t.Errorf("status of a site that is well has %d lines:\n%s", lines, out)
	}
	for _, args := range [][]string{{"mirror", "status", "-o", "json"}, {"status", "-o", "json"}, {"status", "--all"}} {
		out, _ := run(args...)
		if n := strings.Count(out, "vms/d"); n < directories {
			t.Errorf("%v names %d directories", args, n)
		}
	}
	look := func(want string) {
		t.Helper()
		tick := time.NewTicker(20 * time.Millisecond) // the site needs the processors too
		defer tick.Stop()
		for deadline := time.Now().Add(testTimeout); ; <-tick.C {
			w, start := httptest.NewRecorder(), time.Now()
			page.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
			took := time.Since(start)
			if strings.Contains(w.Body.String(), want) {
				t.Logf("the dashboard of %d directories: %s, %d bytes", directories, took, w.Body.Len())
				sitetest.Within(t, "the dashboard", took, bound)
				if w.Body.Len() > 100<<10 {
					t.Errorf("the dashboard has %d bytes", w.Body.Len())
				}
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("the dashboard does not show %q", want)
			}
		}
	}
	look("Nothing needs attention")
	large.Change(77, func(s *api.ReportedStatus) { s.State, s.Error = "error", "the disk is on fire" })
	large.Change(78, func(s *api.ReportedStatus) { s.Lag = api.Lag{Entries: 9, Bytes: 1 << 20, Seconds: 99} })
	out, took = run("status")
	sitetest.Within(t, "status", took, bound)
	var told []string
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, "ATTENTION") {
			told = append(told, line)
		}
	}
	if len(told) != 2 || !strings.Contains(told[0], "vms/d00077  error: the disk is on fire") || !strings.Contains(told[1], "vms/d00078  lagging: 1m39s behind") {
		t.Errorf("what needs attention: %q", told)
	}
	if strings.Contains(out, "vms/d00079") {
		t.Errorf("a directory that is well is shown:\n%s", out)
	}
	look("2 things need attention")
	code, _, messages := tidemark(t, "", "status", "--check", "--nats-url", at)
	if code != 5 || !strings.Contains(messages, "2 things need attention, first vms/d00077: error: the disk is on fire") {
		t.Errorf("--check: exit code %d: %s", code, messages)
	}
	var whole siteStatus
	out, _ = run("status", "-o", "json")
	if err := json.Unmarshal([]byte(out), &whole); err != nil || len(whole.Directories) != directories || len(whole.Attention) != 2 {
		t.Errorf("status as JSON has %d directories and %d worries (%v)", len(whole.Directories), len(whole.Attention), err)
	}
}

// Status sends no request twice, and lists the directories only of a site that is small enough to show them.
func TestStatusAsksOnce(t *testing.T) {
	t.Parallel()
	for directories, unasked := range map[int]string{briefAbove: api.DirectorySummary.Subject(), briefAbove + 1: api.DirectoryList.Subject()} {
		t.Run(strconv.Itoa(directories), func(t *testing.T) {
			_, at, _ := largeSite(t, directories, 1)
			asked := statusRequests(t, at)
			if asked[api.SiteInfo.Subject()] == 0 || asked[unasked] > 0 {
				t.Errorf("asked %v, want %s and not %s", asked, api.SiteInfo, unasked)
			}
			for subject, n := range asked {
				if n > 1 {
					t.Errorf("%s was asked %d times", subject, n)
				}
			}
		})
	}
}

// statusRequests counts by subject the requests that status sends to a site.
func statusRequests(t *testing.T, at string) map[string]int {
	t.Helper()
	const inbox = "_INBOX.counted"
	s := admin.New(admin.Config{URL: at, Options: []nats.Option{nats.CustomInboxPrefix(inbox)}, Timeouts: program.DefaultTimeouts()})
	defer s.Close()
	b, err := s.Connect()
	if err != nil {
		t.Fatal(err)
	}
	// Only subjects that a service serves: a subscriber on any other would make status wait for an answer.
	sent := make(chan *nats.Msg, 1000)
	for _, subject := range []string{
		api.SiteInfo.Subject(), api.PoolList.Subject(), api.PeerContacts.Subject(), api.DirectoryList.Subject(), api.DirectorySummary.Subject(), api.ReportSubjects(events.ServiceReplayer),
	} {
		if _, err := b.Conn().ChanSubscribe(subject, sent); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	if _, err := s.Survey(ctx, false, briefAbove); err != nil {
		t.Fatal(err)
	}
	if err := b.Conn().FlushWithContext(ctx); err != nil {
		t.Fatal(err)
	}
	asked, seen := map[string]int{}, map[string]bool{}
	for len(sent) > 0 {
		// A request that is taken late is repeated with the same reply subject.
		if msg := <-sent; strings.HasPrefix(msg.Reply, inbox) && !seen[msg.Reply] {
			seen[msg.Reply] = true
			asked[msg.Subject]++
		}
	}
	return asked
}
