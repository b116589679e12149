//go:build long

package e2e_test

import (
	"net/http"
	"slices"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
)

// Each test here raises conditions for real, and finds them in status, the dashboard, the metrics, an alert and
// LIFECYCLE. To add one: call monitorQuickly, start the site, observe it, cause the problem, and expect its condition.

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
	east.createImage("vms/a/disk", "1MiB")
	o.expect(condition.ReplicaMissing, "pool vms")
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	o.expectEnded(condition.ReplicaMissing, "pool vms")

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
	west.start()
	o.expectEnded(condition.ReplicaUnheard, "site west")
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
	o := observe(t, survivor, c.nodes[1].http, c.nodes[2].http)

	c.nodes[2].kill()
	o.expect(condition.NodeSilent, "n3")
	o.expect(condition.CopyFaulty, "n3")
	if got := o.events(condition.NodeSilent, "n3"); len(got) != 1 {
		t.Errorf("events of one dead node: %q", got)
	}
	c.nodes[1].kill()
	o.expectShown(condition.QuorumLost, "site")
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 2 {
		t.Errorf("two dead processes raise %v", firing)
	}
	metrics, err := httpText(survivor.http, "/metrics")
	if err != nil || !contains(metrics, `tidemark_policy_quorums{outcome="agreed"} 0`) || !contains(metrics, `tidemark_policy_quorums{outcome="no_quorum"} 1`) {
		t.Errorf("the survivor exports a frozen quorum (%v):\n%s", err, metrics)
	}
	c.start(c.nodes[1:]...)
	o.awaitViews(condition.QuorumLost, "site", false)
	o.expectEnded(condition.NodeSilent, "n3")
}

// A site of one process leaves nothing that could report its death.
func TestConditionOfADeadProcess(t *testing.T) {
	t.Parallel()
	east := startSite(t, "east")
	o := observe(t, east)
	if firing := o.alerts(condition.ProcessDown); len(firing) != 0 {
		t.Fatalf("a live process raises %v", firing)
	}
	east.kill()
	if firing := o.expectAlert(condition.ProcessDown); len(firing) != 1 || firing[0]["instance"] != east.http {
		t.Errorf("%v", firing)
	}
}
