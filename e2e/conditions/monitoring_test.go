//go:build medium || long

package conditions_test

import (
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// awaitCheck returns when a monitoring plugin would see an exit code and a text.
func awaitCheck(s *harness.Site, code int, text string) {
	s.T.Helper()
	harness.AwaitEvery(s.T, 200*time.Millisecond, harness.WaitTimeout, s.Name+" says "+text, func() error {
		r := s.Run("status", "--check=nagios")
		return harness.Unless(r.Code == code && harness.Contains(r.Stdout, text) && r.Stderr == "", "%v", r)
	})
}

// followedPair returns two sites of which west follows vms/a and vms/b.
func followedPair(t *testing.T) (east, west *harness.Site) {
	t.Helper()
	east, west = harness.Pair(t)
	east.CreateImage("vms/a/disk", "1MiB")
	east.CreateImage("vms/b/disk", "1MiB")
	awaitCheck(east, 1, "no replica follows vms/a, vms/b")
	west.Must("mirror", "add", "vms", "--all")
	harness.AwaitLevel(t, east, west, "vms/a")
	harness.AwaitLevel(t, east, west, "vms/b")
	awaitCheck(east, 0, "TIDEMARK OK")
	return east, west
}

// A replica that cannot keep up counts as lagging at its primary; one that is delayed on purpose does not.
func TestPrimaryKnowsHowFarAReplicaMayLag(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west, wire := harness.LinkedPair(t)
	for _, dir := range []string{"vms/delayed", "vms/slow"} {
		east.CreateImage(dir+"/disk", "16MiB")
		west.Must("mirror", "add", dir)
		west.Must("mirror", "set", dir, "--target-rpo", "1s")
		harness.AwaitLevel(t, east, west, dir)
	}
	west.Must("mirror", "set", "vms/delayed", "--delay", "1h")
	east.Put("vms/delayed/disk", 0, []byte("held back"))
	wire.SetRate(64 << 10)
	east.Put("vms/slow/disk", 0, harness.Incompressible(4<<20))
	awaitCheck(east, 1, "lagging too far on vms/slow:")
}
