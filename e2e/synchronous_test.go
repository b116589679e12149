package e2e_test

import (
	"context"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/services/journal"
)

// synchrony is how a synchronous directory stands.
type synchrony struct {
	State    string `json:"state"`
	Why      string `json:"why"`
	Starting bool   `json:"starting"`
}

// awaitSynchrony waits until vms/prod is in a state, for a reason.
func awaitSynchrony(s *site, state, why string) {
	s.t.Helper()
	await(s.t, waitTimeout, s.name+" is "+state, func() error {
		all, err := try[[]struct{ Synchronous synchrony }](s, "mirror", "status", "vms/prod")
		if err != nil {
			return err
		}
		is := all[0].Synchronous
		return unless(is.State == state && !is.Starting && contains(is.Why, why), "it is %+v", is)
	})
}

// writeSafely begins a FUA write, and returns where its answer comes.
func writeSafely(ctx context.Context, conn *nbdclient.Conn) <-chan error {
	answer := make(chan error, 1)
	go func() { answer <- conn.WriteAt(ctx, make([]byte, 4096), 0, true) }()
	return answer
}

// TestSynchronousDisaster cuts the link under writers that flush, and then kills both sites. The replica is
// delayed, so all that it has confirmed lies in its journal alone.
func TestSynchronousDisaster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.SiteAway = 2 * time.Second })
	east, west, wire := linkedPair(t)
	images := []string{"vms/prod/a", "vms/prod/b"}
	for _, image := range images {
		east.createImage(image, "16MiB", "--object-size", "1MiB")
	}
	west.must("mirror", "add", "vms/prod")
	awaitLevel(t, east, west, "vms/prod")
	if said := west.must("mirror", "set", "vms/prod", "--delay", "1h", "--synchronous", "--when-away", "degrade"); !contains(said, "once it is primary here") {
		t.Errorf("the replica says: %s", said)
	}
	east.must("mirror", "set", "vms/prod", "--synchronous")
	awaitSynchrony(east, "synchronous", "")
	east.must("snap", "create", "vms/prod/a@before")
	l := newLoad(t, 16<<20, images...)
	w := l.start(east)
	w.awaitWrites(1000)
	wire.Stall()
	awaitSynchrony(east, "waiting", "replica west.")
	conn := east.dial(images[0])
	defer hangUp(conn)
	briefly, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if l.flush(briefly, conn) == nil {
		t.Error("a flush was answered while the link was silent")
	}
	east.kill()
	west.kill()
	wire.Cut()
	w.abandon()
	west.start()
	west.must("mirror", "promote", "--force", "vms/prod")
	result := l.checkImages(west)
	if err := result.Durable(); err != nil {
		t.Errorf("west: %v", err)
	}
	t.Logf("west holds %d of %d acknowledged writes", result.Present, result.Acknowledged)
	if snapshots := west.must("snap", "list", "vms/prod/a"); !contains(snapshots, "before") {
		t.Errorf("west's snapshots: %s", snapshots)
	}
}

// TestSynchronousWhenAway takes the replica away from a directory that waits, and from one that degrades.
func TestSynchronousWhenAway(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west, wire := linkedPair(t)
	east.createImage("vms/prod/a", "8MiB")
	east.refused(2, "usage", "mirror", "set", "vms/prod", "--when-away", "degrade")
	east.refused(2, "usage", "mirror", "set", "vms/prod", "--synchronous", "--when-away", "never")
	east.must("mirror", "set", "vms/prod", "--synchronous")
	conn := east.dial("vms/prod/a")
	defer func() { hangUp(conn) }()
	held := func(why string) <-chan error {
		t.Helper()
		answer := writeSafely(t.Context(), conn)
		awaitSynchrony(east, "waiting", why)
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
		case <-time.After(waitTimeout):
			t.Fatal("no answer")
		}
	}
	answer := held("no other site follows it")
	west.must("mirror", "add", "vms/prod")
	answered(answer, false)
	awaitSynchrony(east, "synchronous", "")

	wire.Cut()
	answer = held("is not heard")
	east.must("mirror", "set", "vms/prod", "--when-away", "degrade")
	answered(answer, false)
	awaitSynchrony(east, "degraded", "")
	await(t, waitTimeout, "the alarm", func() error { return unless(len(east.lifecycle("synchronous_degraded")) == 1, "none") })
	east.kill()
	east.start()
	awaitSynchrony(east, "degraded", "")
	if status := east.run("status", "--all"); !contains(status.String(), "degraded: flushes are safe at this site only") {
		t.Errorf("status: %s", status)
	}
	wire.Heal()
	awaitSynchrony(east, "synchronous", "")

	east.must("mirror", "set", "vms/prod", "--when-away", "wait")
	conn = east.dial("vms/prod/a")
	wire.Cut()
	answer = held("is not heard")
	east.must("mirror", "demote", "vms/prod")
	answered(answer, true)
	for what, want := range map[string]int{"synchronous_waiting": 3, "synchronous_resumed": 3, "synchronous_degraded": 1, "synchronous_restored": 1} {
		await(t, waitTimeout, what, func() error {
			got := east.lifecycle(what)
			return unless(len(got) == want, "noted %d times, want %d: %v", len(got), want, got)
		})
	}
}
