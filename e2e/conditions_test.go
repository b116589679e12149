//go:build long

package e2e_test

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
		await(t, waitTimeout, "the webhook gets "+kind, func() error {
			got := receiver.got(kind)
			return unless(slices.ContainsFunc(got, func(e cloudEvent) bool { return e.Subject == "site west" }), "%+v", got)
		})
	}
	east, west := pair(t, hookFlags(t, secret, receiver)...)
	o := observe(t, east)
	east.createWritten("vms/a/disk")
	o.expect(condition.ReplicaMissing, "pool vms")
	o.remedy(condition.ReplicaMissing, "pool vms", pasting("mirror add"))
	awaitLevel(t, east, west, "vms/a")

	west.kill()
	o.expect(condition.ReplicaUnheard, "site west")
	if firing := o.expectAlert(condition.ReplicaUnheard); len(firing) != 1 {
		t.Errorf("one cause raises %v", firing)
	}
	awaitPost("tidemark.condition.began")
	east.terminate()
	east.start()
	o.expect(condition.ReplicaUnheard, "site west")
	if got := o.events(condition.ReplicaUnheard, "site west"); len(got) != 1 {
		t.Errorf("after a restart: %q", got)
	}
	o.remedy(condition.ReplicaUnheard, "site west", looking("status", "check the site", func() { west.start() }))
	awaitPost("tidemark.condition.ended")
}

// Two notifiers publish a dead node once. The last node can store no event, and still raises the alarm.
func TestConditionsOfDeadNodes(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c := newCluster(t, "east")
	c.start(c.nodes...)
	survivor := c.nodes[0]
	survivor.must("pool", "create", "vms")
	survivor.createImage("vms/a/disk", "1MiB")
	c.keepThrice("vms/a")
	c.owner("vms/a/disk", c.nodes...).put("vms/a/disk", 0, textBlock("acknowledged"))
	o := observe(t, survivor, c.nodes[1].http, c.nodes[2].http)

	c.nodes[2].kill()
	o.expect(condition.NodeSilent, "n3")
	o.expect(condition.CopyFaulty, "n3")
	if got := o.events(condition.NodeSilent, "n3"); len(got) != 1 {
		t.Errorf("events of one dead node: %q", got)
	}
	o.remedy(condition.CopyFaulty, "n3", looking("mirror daemons", "start it", func() {
		o.remedy(condition.NodeSilent, "n3", byHand("when it is back it rejoins", func() { c.start(c.nodes[2]) }))
	}))

	c.nodes[2].kill()
	o.expect(condition.NodeSilent, "n3")
	c.nodes[1].kill()
	o.expectShown(condition.QuorumLost, "site")
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 2 {
		t.Errorf("two dead processes raise %v", firing)
	}
	metrics, err := httpText(survivor.http, "/metrics")
	if err != nil || !contains(metrics, `tidemark_policy_quorums{outcome="agreed"} 0`) || !contains(metrics, `tidemark_policy_quorums{outcome="no_quorum"} 1`) {
		t.Errorf("the survivor exports a frozen quorum (%v):\n%s", err, metrics)
	}
	o.remedy(condition.QuorumLost, "site", byHand("start the other nodes", func() { c.start(c.nodes[1:]...) }))
	o.expectEnded(condition.NodeSilent, "n3")
}

// A site of one process leaves nothing that could report its death.
func TestConditionOfADeadProcess(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east := startSite(t, "east")
	east.createWritten("vms/a/disk")
	o := observe(t, east)
	if firing := o.alerts(condition.ProcessDown); len(firing) != 0 {
		t.Fatalf("a live process raises %v", firing)
	}
	east.kill()
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 1 || firing[0]["instance"] != east.http {
		t.Errorf("%v", firing)
	}
	o.remedy(condition.ProcessDown, "", byHand("Start the process", func() { east.start() }))
}

// A fail-over, first planned and then forced, as the site that takes over sees it.
func TestConditionsOfAFailOver(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *replayer.Timeouts) { *to = replayer.DefaultTimeouts() })
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = 4 * time.Second })
	east, west := followedPair(t)
	o := observe(t, west)
	east.put("vms/a/disk", 4096, textBlock("a"))
	east.put("vms/b/disk", 4096, textBlock("b"))
	awaitLevel(t, east, west, "vms/a")
	east.must("mirror", "demote", "vms/b")
	o.expect(condition.PrimaryMissing, "pool vms")
	o.remedy(condition.PrimaryMissing, "pool vms", pasting("mirror promote"))

	east.kill()
	o.expect(condition.ReplicaStalled, "site east")
	west.must("mirror", "promote", "--force", "vms/a")
	west.put("vms/a/disk", 0, []byte("west"))
	west.terminate()
	east.start()
	east.put("vms/a/disk", 0, []byte("east"))
	west.start()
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
	east.kill()
	o.expect(condition.ReplicaStalled, "site east")
	o.remedy(condition.ReplicaStalled, "site east", pasting("failover --force"))
}

// The notifier has only its own key, and a program of release 0.2.0 reads its events.
func TestConditionOfASiteWithoutPolicy(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := newSite(t, "east")
	s.creds = filepath.Join(s.data(), "operator.nk")
	s.serve("hosts", "--services", "journal,replayer", "--nats-listen", s.nats, "--auth", "--nbd", "unix:"+s.socket, "--http", "").awaitReady(t)
	start := func(service, http string) *process {
		p := s.serve(service, "--services", service, "--nats-url", s.url(), "--creds", filepath.Join(s.data(), service+".nk"), "--http", http)
		p.awaitReady(t)
		return p
	}
	s.process = start("notifier", s.http)
	first := start("policy", "")
	s.createWritten("vms/a/disk")
	first.stop(t)
	o := observe(t, s)
	o.expect(condition.MonitoringBlind, "policy")
	o.remedy(condition.MonitoringBlind, "policy", byHand("start the policy service", func() { start("policy", "") }))

	older := *s
	older.binary = secondRelease.program(t)
	if got := older.lifecycle("condition_began"); len(got) == 0 || !contains(got[0], "policy: the site cannot be assessed") {
		t.Errorf("release 0.2.0 reads %q", got)
	}
}

// A copy that differs from its source ends its condition by being repaired or removed.
func TestConditionOfAMismatch(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := followedPair(t)
	o := observe(t, west)
	content := filled(0x5a, 64<<10)
	east.put("vms/a/disk", 0, content)
	awaitLevel(t, east, west, "vms/a")
	differ := func() {
		await(t, waitTimeout, "a layer of the replica is damaged", func() error {
			damaged := false
			err := filepath.WalkDir(west.data(), func(path string, d fs.DirEntry, err error) error {
				if err != nil || d.IsDir() || !contains(path, "/layers/") {
					return err
				}
				stored, err := os.ReadFile(path)
				if at := bytes.Index(stored, content); at >= 0 {
					stored[at], damaged = 0, true
					return os.WriteFile(path, stored, 0o600)
				}
				return err
			})
			return errors.Join(err, unless(damaged, "none has the content"))
		})
		west.run("mirror", "verify", "vms/a")
		o.expect(condition.VerifyMismatch, "vms/a")
	}
	differ()
	o.remedy(condition.VerifyMismatch, "vms/a", pasting("mirror verify --repair"))
	differ()
	west.must("mirror", "remove", "vms/a")
	o.expectEnded(condition.VerifyMismatch, "vms/a")
}

func TestConditionOfAHistoryWithoutSpace(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	o := observe(t, s)
	s.createImage("vms/a/disk", "4MiB")
	s.must("history", "set", "vms/a", "--keep", "1d", "--keep-bytes", "16MiB")
	await(t, waitTimeout, "the history is nearly full", func() error {
		s.put("vms/a/disk", 0, incompressible(2<<20))
		return unless(len(s.lifecycle("history_nearly_full")) > 0, "no alarm yet")
	})
	o.expect(condition.HistoryNearlyFull, "vms/a")
	o.remedy(condition.HistoryNearlyFull, "vms/a", looking("history vms/a", "give it more space", func() { s.must("history", "set", "vms/a", "--keep-bytes", "1GiB") }))
}

// A gateway's conditions are in no site's status: a site that it cannot use does not know of it.
func TestConditionsOfAGateway(t *testing.T) {
	t.Parallel()
	east, locked := startSite(t, "east"), startSite(t, "west", "--auth")
	address := sitetest.FreeAddress(t)
	g := startGateway(t, []string{east.url(), locked.url()}, "--http", address)
	o := observe(t, east, address)
	o.expectAlert(condition.GatewayRefused)
	locked.kill()
	o.expectAlert(condition.GatewayCutOff)
	g.kill()
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 1 || firing[0]["instance"] != address {
		t.Errorf("%v", firing)
	}
}
