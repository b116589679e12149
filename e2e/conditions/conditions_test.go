//go:build long

package conditions_test

import (
	"bytes"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
	"tidemark/services/replayer"
)

// Each test here raises conditions for real, and finds them in status, the dashboard, the metrics, an alert and
// LIFECYCLE. To add one: call monitorQuickly, start the site, observe it, write something, cause the problem, expect its
// condition, and end it with [observer.remedy].

// A dead replica is one event at its primary, also across a restart of the primary, and reaches a webhook.
func TestConditionOfADeadReplica(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = 4 * time.Second })
	secret := []byte("0123456789abcdef0123456789abcdef")
	receiver := newHook(t, secret, func(cloudEvent) int { return http.StatusOK })
	awaitPost := func(kind string) {
		harness.Await(t, harness.WaitTimeout, "the webhook gets "+kind, func() error {
			got := receiver.got(kind)
			return harness.Unless(slices.ContainsFunc(got, func(e cloudEvent) bool { return e.Subject == "site west" }), "%+v", got)
		})
	}
	east, west := harness.Pair(t, hookFlags(t, secret, receiver)...)
	o := observe(t, east)
	createWritten(east, "vms/a/disk")
	o.expect(condition.ReplicaMissing, "pool vms")
	o.remedy(condition.ReplicaMissing, "pool vms", pasting("mirror add"))
	harness.AwaitLevel(t, east, west, "vms/a")

	west.Kill()
	o.expect(condition.ReplicaUnheard, "site west")
	if firing := o.expectAlert(condition.ReplicaUnheard); len(firing) != 1 {
		t.Errorf("one cause raises %v", firing)
	}
	awaitPost("tidemark.condition.began")
	east.Terminate()
	east.Start()
	o.expect(condition.ReplicaUnheard, "site west")
	if got := o.events(condition.ReplicaUnheard, "site west"); len(got) != 1 {
		t.Errorf("after a restart: %q", got)
	}
	o.remedy(condition.ReplicaUnheard, "site west", looking("status", "check the site", func() { west.Start() }))
	awaitPost("tidemark.condition.ended")
}

// Two notifiers publish a dead node once. The last node can store no event, and still raises the alarm.
func TestConditionsOfDeadNodes(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	survivor := c.Nodes[0]
	survivor.Must("pool", "create", "vms")
	survivor.CreateImage("vms/a/disk", "1MiB")
	c.KeepThrice("vms/a")
	c.Owner("vms/a/disk", c.Nodes...).Put("vms/a/disk", 0, harness.TextBlock("acknowledged"))
	o := observe(t, survivor, c.Nodes[1].HTTP, c.Nodes[2].HTTP)

	c.Nodes[2].Kill()
	o.expect(condition.NodeSilent, "n3")
	o.expect(condition.CopyFaulty, "n3")
	if got := o.events(condition.NodeSilent, "n3"); len(got) != 1 {
		t.Errorf("events of one dead node: %q", got)
	}
	o.remedy(condition.CopyFaulty, "n3", looking("mirror daemons", "start it", func() {
		o.remedy(condition.NodeSilent, "n3", byHand("when it is back it rejoins", func() { c.Start(c.Nodes[2]) }))
	}))

	c.Nodes[2].Kill()
	o.expect(condition.NodeSilent, "n3")
	c.Nodes[1].Kill()
	o.expectShown(condition.QuorumLost, "site")
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 2 {
		t.Errorf("two dead processes raise %v", firing)
	}
	metrics, err := httpText(survivor.HTTP, "/metrics")
	if err != nil || !harness.Contains(metrics, `tidemark_policy_quorums{outcome="agreed"} 0`) || !harness.Contains(metrics, `tidemark_policy_quorums{outcome="no_quorum"} 1`) {
		t.Errorf("the survivor exports a frozen quorum (%v):\n%s", err, metrics)
	}
	o.remedy(condition.QuorumLost, "site", byHand("start the other nodes", func() { c.Start(c.Nodes[1:]...) }))
	o.expectEnded(condition.NodeSilent, "n3")
}

// A site of one process leaves nothing that could report its death.
func TestConditionOfADeadProcess(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east := harness.StartSite(t, "east")
	createWritten(east, "vms/a/disk")
	o := observe(t, east)
	if firing := o.alerts(condition.ProcessDown); len(firing) != 0 {
		t.Fatalf("a live process raises %v", firing)
	}
	east.Kill()
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 1 || firing[0]["instance"] != east.HTTP {
		t.Errorf("%v", firing)
	}
	o.remedy(condition.ProcessDown, "", byHand("Start the process", func() { east.Start() }))
}

// A fail-over, first planned and then forced, as the site that takes over sees it.
func TestConditionsOfAFailOver(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *replayer.Timeouts) { *to = replayer.DefaultTimeouts() })
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = 4 * time.Second })
	east, west := followedPair(t)
	o := observe(t, west)
	east.Put("vms/a/disk", 4096, harness.TextBlock("a"))
	east.Put("vms/b/disk", 4096, harness.TextBlock("b"))
	harness.AwaitLevel(t, east, west, "vms/a")
	east.Must("mirror", "demote", "vms/b")
	o.expect(condition.PrimaryMissing, "pool vms")
	o.remedy(condition.PrimaryMissing, "pool vms", pasting("mirror promote"))

	east.Kill()
	o.expect(condition.ReplicaStalled, "site east")
	west.Must("mirror", "promote", "--force", "vms/a")
	west.Put("vms/a/disk", 0, []byte("west"))
	west.Terminate()
	east.Start()
	east.Put("vms/a/disk", 0, []byte("east"))
	west.Start()
	o.expect(condition.SplitBrain, "vms/a")
	o.expectEnded(condition.ReplicaStalled, "site east")
	// Guests have written at both sites, so nothing is chosen.
	atEast := observe(t, east)
	atEast.expect(condition.SplitBrain, "vms/a")
	atEast.remedy(condition.SplitBrain, "vms/a", looking("mirror status", "shows both sides", func() {
		o.followAdvice(condition.SplitBrain, "vms/a", "keeps the history of west")
	}))
}

func TestConditionOfADeadPrimary(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *replayer.Timeouts) { *to = replayer.DefaultTimeouts() })
	east, west := writtenPair(t)
	o := observe(t, west)
	east.Kill()
	o.expect(condition.ReplicaStalled, "site east")
	o.remedy(condition.ReplicaStalled, "site east", pasting("failover --force"))
}

// The notifier has only its own key, and the previous release reads its events.
func TestConditionOfASiteWithoutPolicy(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.NewSite(t, "east")
	s.Creds = filepath.Join(s.Data(), "operator.nk")
	s.Serve("hosts", "--services", "journal,replayer", "--nats-listen", s.NATS, "--auth", "--nbd", "unix:"+s.Socket, "--http", "").AwaitReady(t)
	start := func(service, http string) *harness.Process {
		p := s.Serve(service, "--services", service, "--nats-url", s.URL(), "--creds", filepath.Join(s.Data(), service+".nk"), "--http", http)
		p.AwaitReady(t)
		return p
	}
	s.Process = start("notifier", s.HTTP)
	first := start("policy", "")
	createWritten(s, "vms/a/disk")
	first.Stop(t)
	o := observe(t, s)
	o.expect(condition.MonitoringBlind, "policy")
	o.remedy(condition.MonitoringBlind, "policy", byHand("start the policy service", func() { start("policy", "") }))

	t.Run("previous release", func(t *testing.T) {
		older := *s
		older.T, older.Binary = t, harness.PreviousProgram(t)
		if got := older.Lifecycle("condition_began"); len(got) == 0 || !harness.Contains(got[0], "policy: the site cannot be assessed") {
			t.Errorf("it reads %q", got)
		}
	})
}

// A copy that differs from its source ends its condition by being repaired or removed.
func TestConditionOfAMismatch(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := followedPair(t)
	o := observe(t, west)
	content := harness.Filled(0x5a, 64<<10)
	east.Put("vms/a/disk", 0, content)
	harness.AwaitLevel(t, east, west, "vms/a")
	differ := func() {
		harness.Await(t, harness.WaitTimeout, "a layer of the replica is damaged", func() error {
			damaged := false
			err := filepath.WalkDir(west.Data(), func(path string, d fs.DirEntry, err error) error {
				if err != nil || d.IsDir() || !harness.Contains(path, "/layers/") {
					return err
				}
				stored, err := os.ReadFile(path)
				if at := bytes.Index(stored, content); at >= 0 {
					stored[at], damaged = 0, true
					return os.WriteFile(path, stored, 0o600)
				}
				return err
			})
			return errors.Join(err, harness.Unless(damaged, "none has the content"))
		})
		west.Run("mirror", "verify", "vms/a")
		o.expect(condition.VerifyMismatch, "vms/a")
	}
	differ()
	o.remedy(condition.VerifyMismatch, "vms/a", pasting("mirror verify --repair"))
	differ()
	west.Must("mirror", "remove", "vms/a")
	o.expectEnded(condition.VerifyMismatch, "vms/a")
}

func TestConditionOfAHistoryWithoutSpace(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	o := observe(t, s)
	s.CreateImage("vms/a/disk", "4MiB")
	// The history must end just below its limit. Beyond that it would lose its oldest part, which can end the condition.
	s.Must("history", "set", "vms/a", "--keep", "1d", "--keep-bytes", "1GiB")
	for range 6 {
		s.Put("vms/a/disk", 0, harness.Incompressible(2<<20))
	}
	s.Must("history", "set", "vms/a", "--keep-bytes", "16MiB")
	harness.Await(t, harness.WaitTimeout, "the history is nearly full", func() error {
		return harness.Unless(len(s.Lifecycle("history_nearly_full")) > 0, "no alarm yet")
	})
	o.expect(condition.HistoryNearlyFull, "vms/a")
	o.remedy(condition.HistoryNearlyFull, "vms/a", looking("history vms/a", "give it more space", func() { s.Must("history", "set", "vms/a", "--keep-bytes", "1GiB") }))
}

// A gateway's conditions are in no site's status: a site that it cannot use does not know of it.
func TestConditionsOfAGateway(t *testing.T) {
	t.Parallel()
	east, locked := harness.StartSite(t, "east"), harness.StartSite(t, "west", "--auth")
	address := sitetest.FreeAddress(t)
	g := harness.StartGateway(t, []string{east.URL(), locked.URL()}, "--http", address)
	o := observe(t, east, address)
	o.expectAlert(condition.GatewayRefused)
	locked.Kill()
	o.expectAlert(condition.GatewayCutOff)
	g.Kill()
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 1 || firing[0]["instance"] != address {
		t.Errorf("%v", firing)
	}
}
