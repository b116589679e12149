package e2e_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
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

// awaitNoAttention waits until `status --check` passes, and new directories have their copies. The contact
// with a peer that has restarted returns only with a later hello.
func (s *site) awaitNoAttention() {
	s.t.Helper()
	await(s.t, waitTimeout, "nothing needs attention at "+s.node(), func() error {
		r := s.run("status", "--check")
		if r.code == 0 {
			r = s.run("status")
		}
		return unless(r.code == 0 && !contains(r.stdout, "being set up"), "%s", r)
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
