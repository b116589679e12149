package notify

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/notify/receiver"
)

// fakeSite runs the senders of some nodes on a clock of its own.
type fakeSite struct {
	t       *testing.T
	folder  string
	now     time.Time
	nodes   []*sender
	cutOff  []string // the nodes that do not reach the receiver
	blind   bool     // assessments cover nothing
	survey  overview.Survey
	arrived []receiver.Message
}

func newSite(t *testing.T, nodes ...string) *fakeSite {
	t.Helper()
	f := &fakeSite{t: t, folder: t.TempDir(), now: time.Date(2027, 1, 4, 0, 0, 0, 0, time.UTC)}
	for _, node := range nodes {
		f.restart(node)
	}
	f.pass(time.Minute)
	return f
}

func (f *fakeSite) kill(node string) {
	f.nodes = slices.DeleteFunc(f.nodes, func(s *sender) bool { return s.node == node })
}

func (f *fakeSite) restart(node string) {
	s := &sender{site: "east", node: node, url: "tls://127.0.0.1:1", of: f, log: slog.New(slog.DiscardHandler), file: filepath.Join(f.folder, node), started: f.now.UnixNano()}
	s.Send = func(_ context.Context, m receiver.Message) error {
		if slices.Contains(f.cutOff, node) {
			return errors.New("refused")
		}
		f.arrived = append(f.arrived, m)
		return nil
	}
	s.load()
	f.kill(node)
	f.nodes = append(f.nodes, s)
}

func (*fakeSite) directories(context.Context) []api.Directory { return nil }

func (f *fakeSite) records(context.Context) []api.NodeReceivers {
	return lists.Map(f.nodes, func(s *sender) api.NodeReceivers {
		return api.NodeReceivers{Node: s.node, Started: s.started, Receivers: []api.Receiver{s.describe(true)}}
	})
}

// snapshot is a site whose records were fetched before any node acted, as when all assess it at the same moment.
type snapshot struct {
	queries
	nodes []api.NodeReceivers
}

func (s snapshot) records(context.Context) []api.NodeReceivers { return s.nodes }

func (f *fakeSite) pass(d time.Duration, warnings ...overview.Warning) {
	step := min(max(d/100, 5*time.Second), 40*time.Second)
	for end := f.now.Add(d); f.now.Before(end); {
		f.now = f.now.Add(step)
		before := snapshot{f, f.records(f.t.Context())}
		for _, s := range f.nodes {
			s.of = before
			s.step(f.t.Context(), overview.Assessment{At: f.now, Survey: f.survey, Warnings: warnings, Covers: func(overview.Warning) bool { return !f.blind }})
		}
	}
}

// expect demands one new message for each pattern.
func (f *fakeSite) expect(patterns ...string) {
	f.t.Helper()
	if !slices.EqualFunc(f.arrived, patterns, func(m receiver.Message, p string) bool {
		return regexp.MustCompile("(?s)"+p).MatchString(m.Title+"\n"+m.Body) && len(m.Body) <= receiver.BodyBytesMax
	}) {
		f.t.Fatalf("got %d messages, want %q:\n%+v", len(f.arrived), patterns, f.arrived)
	}
	f.arrived = nil
}

func unheard() overview.Warning {
	return overview.Warn(condition.ReplicaUnheard, overview.Subject{Kind: overview.OfSite, Name: "west"}, "is silent",
		hints.Do("", hints.Place{URL: "tls://127.0.0.1:1"}.Step("mirror", "peer", "list", "vms")))
}

func inDirectories(c condition.Name, n int) (all []overview.Warning) {
	for i := range n {
		name := fmt.Sprint("vms/g", i)
		all = append(all, overview.Recorded(c, name, "is broken", "").In(name, ""))
	}
	return all
}

func TestACauseIsToldRemindedAndEnded(t *testing.T) {
	f := newSite(t, "n1")
	f.pass(70*time.Second, unheard())
	f.pass(time.Hour, inDirectories(condition.CopySyncing, 2)...)
	f.expect()
	f.pass(23*time.Hour, unheard())
	f.expect(`^Tidemark east CRITICAL: writes no longer reach site west\n.*\n  tidemark --only-at east mirror peer list vms\n`)
	f.restart("n1")
	f.pass(26*time.Hour, unheard())
	f.expect("CRITICAL: reminder", "CRITICAL: reminder")
	f.pass(25 * time.Hour)
	f.expect("OK: ended: writes no longer reach.*after 2d.*Nothing needs attention")
}

func TestCausesThatEndWithinAMinuteShareAMessage(t *testing.T) {
	f, unreachable := newSite(t, "n1"), overview.Recorded(condition.PeerUnreachable, "site north", "is away", "")
	f.pass(2*time.Minute, unheard(), unreachable)
	f.pass(45*time.Second, unreachable)
	f.pass(2 * time.Minute)
	f.expect("CRITICAL", "OK: ended.*ENDED.*ENDED")
}

func TestRestartsNeitherDelayNorMisdateAnEnd(t *testing.T) {
	f := newSite(t, "n1")
	for range 2 { // the second end waits for 15 minutes
		f.pass(2 * time.Minute)
		f.pass(2*time.Minute, unheard())
	}
	f.expect("CRITICAL", "OK: ended", "CRITICAL")
	f.pass(10 * time.Minute)
	f.pass(time.Minute, unheard())
	ended := f.now
	for range 3 {
		f.expect()
		f.pass(5 * time.Minute)
		f.restart("n1")
		f.blind = true
		f.pass(10 * time.Second)
		f.blind = false
	}
	f.pass(time.Minute)
	f.expect("ENDED at " + stamp(ended))
}

func TestAFlappingCauseDoesNotFlood(t *testing.T) {
	for _, period := range []time.Duration{time.Minute, 5 * time.Minute, time.Hour} {
		f := newSite(t, "n1")
		for range 6 * time.Hour / period {
			f.pass(period/2, unheard())
			f.pass(period / 2)
		}
		f.pass(6 * time.Hour)
		if n := len(f.arrived); n < 2 || n > 6 || !strings.Contains(f.arrived[n-1].Title, "OK: ended") {
			t.Errorf("every %s: %+v", period, f.arrived)
		}
	}
}

func TestACauseThatReturnsAfterAnAllClearIsNews(t *testing.T) {
	f := newSite(t, "n1")
	other := overview.Recorded(condition.PeerUnreachable, "site north", "is away", "")
	f.pass(2*time.Minute, unheard())
	f.pass(2 * time.Minute)
	f.pass(2*time.Minute, unheard(), other) // the second end of unheard waits for 15 minutes
	f.pass(2 * time.Minute)
	f.expect("CRITICAL", "OK: ended", "CRITICAL", "OK: ended.*ABSENT.*Nothing needs attention")
	f.restart("n1")
	f.pass(3*time.Minute, unheard())
	f.expect("CRITICAL: writes no longer reach")
	f.pass(2 * time.Minute)
	f.pass(3*time.Minute, unheard())
	f.expect()
}

func TestCausesThatAlternateDoNotFlood(t *testing.T) {
	f := newSite(t, "n1")
	for range 60 {
		f.pass(3*time.Minute, unheard())
		f.pass(3*time.Minute, overview.Recorded(condition.PeerUnreachable, "site north", "is away", ""))
	}
	if len(f.arrived) > 6 {
		t.Errorf("%d messages in 6 hours: %+v", len(f.arrived), f.arrived)
	}
}

func TestACauseThatSpreadsIsToldAgainOnlyIfCritical(t *testing.T) {
	for c, want := range map[condition.Name][]string{condition.BackupOverdue: {"WARNING"}, condition.WritesLost: {"vms/g0", "20 directories"}} {
		f := newSite(t, "n1")
		for n := range 20 {
			f.pass(time.Minute, inDirectories(c, n+1)...)
		}
		f.pass(3*time.Hour, inDirectories(c, 20)...)
		f.expect(want...)
	}
}

func because(w overview.Warning, reason string) overview.Warning {
	w.Reason, w.Message = reason, prose.Plain(reason)
	return w
}

func TestAnotherReasonIsNews(t *testing.T) {
	f, paused, dead := newSite(t, "n1"), because(unheard(), "paused"), because(unheard(), "dead")
	f.pass(2*time.Minute, paused)
	f.pass(20*time.Second, dead)
	f.pass(2*time.Minute, paused)
	f.expect("site west: paused")
	f.restart("n1")
	f.pass(2*time.Minute, dead)
	f.expect("CRITICAL since 2027-01-04 00:01 UTC.*site west: dead")
	for range 20 {
		f.pass(5*time.Minute, paused)
		f.pass(5*time.Minute, dead)
	}
	f.expect()
	f.pass(20*time.Minute, paused)
	f.expect("site west: paused")
	f.pass(7*time.Hour, paused)
	f.pass(time.Minute, dead)
	f.expect("site west: dead")
}

func TestAPartThatBecomesTheWholeIsNews(t *testing.T) {
	f, overdue := newSite(t, "n1"), inDirectories(condition.BackupOverdue, 20)
	f.survey.Map.Pools = []api.Pool{{Pool: "vms", Directories: len(overdue)}}
	for _, w := range overdue {
		f.survey.Rows = append(f.survey.Rows, overview.RowOf(api.Directory{Name: w.Directory}, nil))
	}
	f.pass(20*time.Minute, overdue[0])
	f.pass(20*time.Minute, overdue[:19]...)
	f.expect("vms/g0")
	f.pass(time.Minute, overdue...)
	f.expect("20 directories")

	f = newSite(t, "n1")
	f.pass(2*time.Minute, overview.FellSilent("n2", "replayer"))
	f.pass(time.Minute, overview.FellSilent("n2", "replayer"), overview.FellSilent("n2", "journal"))
	f.expect("replayer", "journal")
}

func TestAnUpgradeRepeatsNoMessage(t *testing.T) {
	f := newSite(t, "n1")
	const stored = `{"deliveries":1,"version":2,"writer":"n1","sent":"2027-01-04T00:00:00Z","entries":[{"condition":"replica_unheard",` +
		`"subject":"site west","what":"site west","message":"is silent","directories":[""],"critical":1,"began":"2027-01-04T00:00:00Z"}]}`
	if err := os.WriteFile(filepath.Join(f.folder, "n1"), []byte(stored), 0o600); err != nil {
		t.Fatal(err)
	}
	f.restart("n1")
	f.pass(5*time.Minute, because(unheard(), "paused"))
	f.expect()
	f.pass(time.Minute, because(unheard(), "dead"))
	f.pass(2 * time.Minute)
	f.expect("site west: dead", "OK: ended")
}

func TestNoEndIsToldWithoutProofOrBeforeItsSuccessor(t *testing.T) {
	f := newSite(t, "n1")
	f.pass(2*time.Minute, unheard())
	f.blind = true
	f.pass(25 * time.Hour)
	f.expect("CRITICAL", "WARNING: reminder.*NOT KNOWN TO HAVE ENDED")
	f.blind = false
	f.pass(5*time.Minute, overview.Recorded(condition.PeerUnreachable, "site west", "is away", ""))
	f.expect("CRITICAL: the connection with.*No longer reported: writes no longer reach")
}

func TestTheAftermathOfAnOutageIsToldOnlyIfItLasts(t *testing.T) {
	for lasts, want := range map[time.Duration][]string{
		5 * time.Minute: {"CRITICAL", "OK: ended: writes no longer reach"},
		time.Hour:       {"CRITICAL", "WARNING: a new copy.*ENDED.*writes no longer reach", "OK: ended: a new copy"},
	} {
		f := newSite(t, "n1")
		f.pass(2*time.Minute, unheard())
		f.pass(lasts, inDirectories(condition.CopySyncing, 2)...)
		f.pass(2 * time.Minute)
		f.expect(want...)
	}
}

func TestAReceiverThatWasAwayGetsOneSummary(t *testing.T) {
	f := newSite(t, "n1")
	f.cutOff = []string{"n1"}
	f.pass(3*time.Minute, unheard())
	f.restart("n1")
	if got := f.nodes[0].describe(false).Error; got != "refused" {
		t.Errorf("after a restart, the error is %q", got)
	}
	f.pass(3*time.Minute, inDirectories(condition.SplitBrain, 20)...)
	f.cutOff = nil
	f.pass(time.Hour, inDirectories(condition.SplitBrain, 20)...)
	f.expect("CRITICAL: summary: two sites.*ENDED.*writes no longer reach.*could not be delivered")
}

func TestAClusterSendsEachMessageOnce(t *testing.T) {
	f := newSite(t, "n1", "n2", "n3")
	f.pass(2*time.Minute, unheard())
	f.expect("From node n1")
	f.kill("n1")
	f.pass(5*time.Minute, unheard())
	f.pass(5 * time.Minute)
	f.expect("ended.*From node n2")
	f.restart("n1") // with a record in which the cause is open
	f.pass(5 * time.Minute)
	f.cutOff = []string{"n2", "n3"}
	f.pass(10*time.Minute, unheard())
	f.expect("writes no longer reach.*From node n1")
}

func TestANodeThatWasCutOffAdoptsTheRecordOfTheOthers(t *testing.T) {
	f := newSite(t, "n1", "n2")
	both := f.nodes
	f.nodes, f.cutOff = both[:1], []string{"n1"}
	f.pass(5*time.Minute, overview.Recorded(condition.QuorumLost, "site", "has no quorum", ""))
	f.nodes = both[1:]
	f.pass(5*time.Minute, overview.FellSilent("n1", "journal"))
	f.nodes, f.cutOff = both, nil
	f.pass(5 * time.Minute)
	f.expect("CRITICAL: a node does not answer", "OK: ended: a node does not answer")
}

func TestACriticalCauseThatMovesToAnotherDirectoryIsTold(t *testing.T) {
	f := newSite(t, "n1")
	for _, w := range inDirectories(condition.GuestIOErrors, 2) {
		f.pass(2*time.Hour, w)
		f.expect(w.Directory)
	}
}

func TestACauseIsNotDatedByAnEarlierOne(t *testing.T) {
	f, syncs := newSite(t, "n1"), inDirectories(condition.CopySyncing, 2)
	f.pass(time.Hour, syncs[0])
	f.pass(4 * time.Minute)
	f.pass(2*time.Minute, syncs[1], unheard())
	f.expect("WARNING since 2027-01-04 01:05 UTC: a new copy.*vms/g1")
}

func TestMessagesNeedNoDisk(t *testing.T) {
	f := newSite(t)
	if err := os.Mkdir(filepath.Join(f.folder, "n1"), 0o700); err != nil { // can be neither read nor replaced
		t.Fatal(err)
	}
	f.restart("n1")
	f.pass(3*time.Minute, unheard())
	f.expect("writes no longer reach")
}

func TestAMessageIsBoundedAndNamesBeginNoLine(t *testing.T) {
	f := newSite(t, "n1")
	var many []overview.Warning
	for i := range 100 {
		many = append(many, overview.Recorded(condition.DrillFailed, fmt.Sprint("plan\nENDED ", i), "failed", ""))
	}
	f.pass(time.Minute, many...)
	f.expect(`\nCause: plan ENDED 0: failed.*\d+ more problems do not fit`)
}

func TestWhatHoldsTheHeartbeatBack(t *testing.T) {
	for c, want := range map[condition.Name]int{condition.DrillFailed: 10, condition.HeartbeatFailing: 10, condition.NotifyFailing: 0, condition.DiskFull: 0} {
		synctest.Test(t, func(t *testing.T) {
			h, calls, began := &heartbeat{log: slog.New(slog.DiscardHandler), local: new(Service).warnings}, 0, time.Now()
			h.Send = func(context.Context, receiver.Message) error {
				if at := time.Since(began); at != time.Duration(calls)*time.Minute {
					t.Errorf("call %d came after %s", calls, at)
				}
				calls++
				return errors.New("refused")
			}
			for tick := time.Tick(7 * time.Second); time.Since(began) < 570*time.Second; <-tick {
				h.step(t.Context(), overview.Assessment{Warnings: inDirectories(c, 1)})
			}
			if calls != want {
				t.Errorf("%s: %d calls, want %d", c, calls, want)
			}
		})
	}
}
