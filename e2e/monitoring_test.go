package e2e_test

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/services/journal"
)

// awaitCheck returns when a monitoring plugin would see an exit code and a text.
func (s *site) awaitCheck(code int, text string) {
	s.t.Helper()
	awaitEvery(s.t, 200*time.Millisecond, waitTimeout, s.name+" says "+text, func() error {
		r := s.run("status", "--check=nagios")
		return unless(r.code == code && contains(r.stdout, text) && r.stderr == "", "%v", r)
	})
}

// awaitNoAttention waits until `status --check` passes. A directory is served before the map shows it at its node, and
// the contact with a peer that has restarted returns only with a later hello.
func (s *site) awaitNoAttention() {
	s.t.Helper()
	await(s.t, waitTimeout, "nothing needs attention at "+s.node(), func() error {
		r := s.run("status", "--check")
		return unless(r.code == 0, "%s", r)
	})
}

// followedPair returns two sites of which west follows vms/a and vms/b.
func followedPair(t *testing.T) (east, west *site) {
	t.Helper()
	east, west = pair(t)
	east.createImage("vms/a/disk", "1MiB")
	east.createImage("vms/b/disk", "1MiB")
	east.awaitCheck(1, "no replica follows vms/a, vms/b")
	west.must("mirror", "add", "vms", "--all")
	awaitLevel(t, east, west, "vms/a")
	awaitLevel(t, east, west, "vms/b")
	east.awaitCheck(0, "TIDEMARK OK")
	return east, west
}

// An idle primary notices a replica that is missing, dead or disconnected.
func TestPrimaryTellsOfItsReplica(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west := followedPair(t)
	west.kill()
	east.awaitCheck(2, "east: site west: has not been heard")
	if r := east.run("status", "--check"); r.code != 5 || !contains(r.stdout, "TIDEMARK CRITICAL") {
		t.Errorf("%v", r)
	}
	west.start()
	east.awaitCheck(0, "TIDEMARK OK")
	east.must("journal", "disconnect", "vms/a", "--client", "west.west-1")
	east.awaitCheck(2, "disconnected from vms/a:")
}

// A primary that is frozen, and later dead, is one line whose command takes over.
func TestReplicaTellsOfItsPrimary(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west := followedPair(t)
	demandStalled := func(cause string) {
		west.awaitCheck(2, cause)
		west.awaitCheck(2, "stalled here: vms/a, vms/b")
		if m := west.mirror("vms/a"); m.State != "stalled" || m.Primary != "east" {
			t.Errorf("%+v", m)
		}
	}
	east.pause()
	demandStalled("west: site east: has not been heard")
	east.kill()
	west.kill()
	west.start()
	demandStalled("(" + east.url() + ": connection refused)")
	status := west.must("status")
	_, command, _ := strings.Cut(status, "\n    tidemark ")
	command, _, found := strings.Cut(command, " --dry-run\n")
	if strings.Count(status, "ATTENTION") != 1 || !found {
		t.Fatal(status)
	}
	west.must(strings.Fields(command)...)
	west.put("vms/a/disk", 0, []byte("taken over"))
	west.put("vms/b/disk", 0, []byte("taken over"))
}

// A replica that cannot keep up counts as lagging at its primary; one that is delayed on purpose does not.
func TestPrimaryKnowsHowFarAReplicaMayLag(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west, wire := linkedPair(t)
	for _, dir := range []string{"vms/delayed", "vms/slow"} {
		east.createImage(dir+"/disk", "16MiB")
		west.must("mirror", "add", dir)
		west.must("mirror", "set", dir, "--target-rpo", "1s")
		awaitLevel(t, east, west, dir)
	}
	west.must("mirror", "set", "vms/delayed", "--delay", "1h")
	east.put("vms/delayed/disk", 0, []byte("held back"))
	wire.setRate(64 << 10)
	east.put("vms/slow/disk", 0, incompressible(4<<20))
	east.awaitCheck(1, "lagging too far on vms/slow:")
}

func incompressible(n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(p) // never fails
	return p
}

func TestIncompleteReplicaSaysSo(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, west, wire := linkedPair(t)
	wire.setRate(64 << 10)
	east.createImage("vms/a/disk", "16MiB")
	east.put("vms/a/disk", 0, incompressible(8<<20))
	west.must("mirror", "add", "vms/a")
	west.awaitState("vms/a", "syncing")
	east.awaitCheck(1, "still copying vms/a")
	if _, err := nbdclient.Dial(t.Context(), "unix", west.socket, "vms/a/disk"); err == nil || !contains(err.Error(), "first sync has not ended") {
		t.Errorf("an NBD client is told: %v", err)
	}
	if r := west.run("mirror", "promote", "--force", "vms/a"); r.code != 5 || !contains(r.stderr, "nothing complete to promote") || contains(r.stderr, "gives up") {
		t.Errorf("%v", r)
	}
}

func TestDemoteReportsAffectedClients(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, _ := pair(t)
	east.createImage("vms/a/disk", "1MiB")
	defer hangUp(east.dial("vms/a/disk"))
	r := east.run("mirror", "demote", "vms/a")
	_, back, found := strings.Cut(r.stderr, "`tidemark ")
	if r.code != 0 || !found || !contains(r.stderr, "no replica follows") || !contains(r.stderr, "I/O errors: unix:"+east.socket+" on disk") {
		t.Fatalf("%v", r)
	}
	back, _, _ = strings.Cut(back, "`")
	east.must(strings.Fields(back)...)
	east.put("vms/a/disk", 0, []byte("writable again"))
}

// The end of a chain keeps the primary's name, and does not advise to take over from one that may live.
func TestPausedRelayIsNotThePrimary(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := followedPair(t)
	north := startSite(t, "north")
	north.must(north.importing("vms", west)...)
	north.must("mirror", "add", "vms/a")
	awaitLevel(t, east, north, "vms/a")
	west.must("mirror", "pause", "vms/a")
	north.awaitCheck(2, "(through site west)")
	if status := north.must("status"); north.mirror("vms/a").Primary != "east" || contains(status, "--force") {
		t.Error(status)
	}
}

func TestDirectoryWithoutAPrimaryNeedsAttention(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west := followedPair(t)
	east.must("mirror", "demote", "vms/a")
	for _, s := range []*site{east, west} {
		s.awaitCheck(1, "no site is primary of vms/a")
	}
	west.promote("vms/a")
	for _, s := range []*site{east, west} {
		s.awaitCheck(0, "TIDEMARK OK")
	}
}

// A replica that was removed while its primary was down is missing, and its site is not called silent.
func TestReplicaRemovedUnheardIsMissing(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = 4 * time.Second })
	east, west := followedPair(t)
	east.terminate()
	west.must("mirror", "remove", "vms/a")
	east.start()
	east.awaitCheck(1, "east: pool vms: mirrored, but no replica follows vms/a")
}
