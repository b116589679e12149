//go:build medium || long

package failover_test

import (
	"context"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/services/journal"
)

// TestSynchronousDisaster cuts the link under writers that flush, and then kills both sites. The replica is
// delayed, so all that it has confirmed lies in its journal alone.
func TestSynchronousDisaster(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.SiteAway = 2 * time.Second })
	east, west, wire := harness.LinkedPair(t)
	images := []string{"vms/prod/a", "vms/prod/b"}
	for _, image := range images {
		east.CreateImage(image, "16MiB", "--object-size", "1MiB")
	}
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	if said := west.Must("mirror", "set", "vms/prod", "--delay", "1h", "--synchronous", "--when-away", "degrade"); !harness.Contains(said, "once it is primary here") {
		t.Errorf("the replica says: %s", said)
	}
	east.Must("mirror", "set", "vms/prod", "--synchronous")
	harness.AwaitSynchrony(east, "synchronous", "")
	east.Must("snap", "create", "vms/prod/a@before")
	l := harness.NewLoad(t, 16<<20, images...)
	w := l.Start(east)
	w.AwaitWrites(1000)
	wire.Stall()
	harness.AwaitSynchrony(east, "waiting", "replica west.")
	conn := east.Dial(images[0])
	defer harness.HangUp(conn)
	briefly, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if l.Flush(briefly, conn) == nil {
		t.Error("a flush was answered while the link was silent")
	}
	east.Kill()
	west.Kill()
	wire.Cut()
	w.Abandon()
	west.Start()
	west.Must("mirror", "promote", "--force", "vms/prod")
	result := l.CheckImages(west)
	if err := result.Durable(); err != nil {
		t.Errorf("west: %v", err)
	}
	t.Logf("west holds %d of %d acknowledged writes", result.Present, result.Acknowledged)
	if snapshots := west.Must("snap", "list", "vms/prod/a"); !harness.Contains(snapshots, "before") {
		t.Errorf("west's snapshots: %s", snapshots)
	}
}

// TestSynchronousWhenAway takes the replica away from a directory that waits, and from one that degrades.
func TestSynchronousWhenAway(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west, wire := harness.LinkedPair(t)
	east.CreateImage("vms/prod/a", "8MiB")
	east.Refused(2, "usage", "mirror", "set", "vms/prod", "--when-away", "degrade")
	east.Refused(2, "usage", "mirror", "set", "vms/prod", "--synchronous", "--when-away", "never")
	east.Must("mirror", "set", "vms/prod", "--synchronous")
	conn := east.Dial("vms/prod/a")
	defer func() { harness.HangUp(conn) }()
	held := func(why string) <-chan error {
		t.Helper()
		answer := harness.WriteSafely(t.Context(), conn)
		harness.AwaitSynchrony(east, "waiting", why)
		if len(answer) > 0 {
			t.Fatalf("answered without a replica: %v", <-answer)
		}
		return answer
	}
	answered := func(answer <-chan error, fails bool) {
		t.Helper()
		select {
		case err := <-answer:
			if (err != nil) != fails {
				t.Fatalf("answer: %v", err)
			}
		case <-time.After(harness.WaitTimeout):
			t.Fatal("no answer")
		}
	}
	answer := held("no other site follows it")
	west.Must("mirror", "add", "vms/prod")
	answered(answer, false)
	harness.AwaitSynchrony(east, "synchronous", "")

	wire.Cut()
	answer = held("is not heard")
	east.Must("mirror", "set", "vms/prod", "--when-away", "degrade")
	answered(answer, false)
	harness.AwaitSynchrony(east, "degraded", "")
	harness.Await(t, harness.WaitTimeout, "the alarm", func() error { return harness.Unless(len(east.Lifecycle("synchronous_degraded")) == 1, "none") })
	east.Kill()
	east.Start()
	harness.AwaitSynchrony(east, "degraded", "")
	if status := east.Run("status", "--all"); !harness.Contains(status.String(), "degraded: flushes are safe at this site only") {
		t.Errorf("status: %s", status)
	}
	wire.Heal()
	harness.AwaitSynchrony(east, "synchronous", "")

	east.Must("mirror", "set", "vms/prod", "--when-away", "wait")
	conn = east.Dial("vms/prod/a")
	wire.Cut()
	answer = held("is not heard")
	east.Must("mirror", "demote", "vms/prod")
	answered(answer, true)
	for what, want := range map[string]int{"synchronous_waiting": 3, "synchronous_resumed": 3, "synchronous_degraded": 1, "synchronous_restored": 1} {
		harness.Await(t, harness.WaitTimeout, what, func() error {
			got := east.Lifecycle(what)
			return harness.Unless(len(got) == want, "noted %d times, want %d: %v", len(got), want, got)
		})
	}
}
