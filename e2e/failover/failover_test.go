//go:build medium || long

package failover_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestDisaster kills the primary's site under writers and promotes the other by force: both images
// are a prefix of what was written, at one position. The old primary comes back with all that it
// had acknowledged; its entries that the other never saw are a split brain, shown, and nothing is
// applied.
func TestDisaster(t *testing.T) {
	t.Parallel()
	east, west, wire := harness.LinkedPair(t)
	images := []string{"vms/prod/a", "vms/prod/b"}
	for _, image := range images {
		east.CreateImage(image, "16MiB", "--object-size", "1MiB")
	}
	west.Must("mirror", "add", "vms/prod")
	l := harness.NewLoad(t, 16<<20, images...)
	w := l.Start(east)
	w.AwaitWrites(500)
	harness.AwaitMirrored(t, west, "vms/prod")
	w.AwaitWrites(500)
	for _, image := range images {
		harness.RefuseWrites(t, west, image)
	}
	// Make sure that west lags before east is lost.
	wire.Stall()
	w.AwaitWrites(100)
	east.Kill()
	wire.Cut()
	w.Abandon()
	west.Must("mirror", "promote", "--force", "vms/prod")
	result := l.CheckImages(west)
	if err := result.Prefix(); err != nil {
		t.Errorf("west: %v", err)
	}
	t.Logf("west holds %d of %d acknowledged writes", result.Present, result.Acknowledged)
	at := west.Mirror("vms/prod")
	if at.Role != "master" || at.Primary != "west" {
		t.Errorf("west after its promotion: %+v", at)
	}
	west.CreateImage("vms/prod/new", "8MiB")
	after := harness.NewLoad(t, 8<<20, "vms/prod/new")
	w = after.Start(west)
	w.AwaitWrites(50)
	w.End()

	east.Start()
	wire.Heal()
	l.DemandComplete(east)
	splitBrain(t, l, east, west, result.Missing > 0)
	after.DemandComplete(west)
}

// splitBrain demotes the old primary, which holds entries that the new one never saw.
func splitBrain(t *testing.T, l *harness.Load, east, west *harness.Site, diverged bool) {
	t.Helper()
	if !diverged {
		t.Error("west had everything when east was killed: this run shows no split brain")
		return
	}
	before := east.Mirror("vms/prod").Position
	east.Must("mirror", "demote", "vms/prod")
	m := east.AwaitState("vms/prod", "split_brain")
	if m.Error == "" || m.Position.Before(before) {
		t.Errorf("east in its split brain, demoted at %v: %+v", before, m)
	}
	l.DemandComplete(east)
	east.Refused(3, "not_found", "image", "info", "vms/prod/new")
	if status := west.AwaitState("vms/prod", "split_brain"); status.Role != "master" || status.Error == "" {
		t.Errorf("west, which goes on serving: %+v", status)
	}
}

// TestOrderlyFailOver moves a directory to the other site and back, with writes at each and
// without, and never sees a split brain.
func TestOrderlyFailOver(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := harness.Pair(t)
	images := []string{"vms/prod/a", "vms/prod/b"}
	for _, image := range images {
		east.CreateImage(image, "16MiB", "--object-size", "1MiB")
	}
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	l := harness.NewLoad(t, 16<<20, images...)
	primary, replica := east, west
	for round := range 6 {
		if round%3 != 2 { // every third round moves it unmodified
			w := l.Start(primary)
			w.AwaitWrites(200)
			w.End()
		}
		primary.Must("mirror", "demote", "vms/prod")
		harness.RefuseWrites(t, primary, images[0])
		awaitPromoted(t, replica)
		l.DemandComplete(replica)
		primary, replica = replica, primary
		harness.AwaitLevel(t, primary, replica, "vms/prod")
	}
	for _, s := range []*harness.Site{east, west} {
		l.DemandComplete(s)
		if split := s.Lifecycle("diverged"); len(split) > 0 {
			t.Errorf("%s saw a split brain: %q", s.Name, split)
		}
	}
}

// awaitPromoted promotes a replica as soon as the demotion of the other has arrived.
func awaitPromoted(t *testing.T, s *harness.Site) {
	t.Helper()
	s.Promote("vms/prod")
	if conn := s.Dial("vms/prod/a"); conn.ReadOnly() {
		t.Errorf("%s was promoted, and its export is read-only", s.Name)
	}
}
