//go:build medium || long

package failover_test

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// replacePrimary promotes directories of pool vms as a forced fail-over does, without its checks and waits.
func replacePrimary(s *harness.Site, dirs ...string) {
	s.T.Helper()
	nc, err := nats.Connect(s.URL())
	if err != nil {
		s.T.Fatal(err)
	}
	defer nc.Close()
	for _, dir := range dirs {
		name := events.DirectoryName{Pool: "vms", Path: dir[len("vms"):]}
		if err := api.MirrorPromote.Do(s.T.Context(), api.ToSite(nc), api.Promote{DirectoryName: name, Force: true, Replace: true}); err != nil {
			s.T.Fatal(err)
		}
	}
}

// expectReadOnly fails unless the first session that an image admits is read-only.
func expectReadOnly(s *harness.Site, image string) {
	s.T.Helper()
	conn := s.Dial(image)
	defer harness.HangUp(conn)
	if err := conn.WriteAt(s.T.Context(), []byte("mistake"), 0, true); err == nil {
		s.T.Fatalf("site %s has taken a write to %s", s.Name, image)
	}
}

func awaitMirror(s *harness.Site, dir, what string, ok func(overview.Mirror) bool) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, what, func() error {
		all, err := harness.Try[[]overview.Mirror](s, "mirror", "status", dir)
		return errors.Join(err, harness.Unless(len(all) == 1 && ok(all[0]), "%+v", all))
	})
}

func expectWrittenAfter(s *harness.Site, dir string, want api.Written) {
	s.T.Helper()
	awaitMirror(s, dir, "written after the promotion: "+string(want), func(m overview.Mirror) bool {
		sides := (&api.Status{Split: m.Split, Replaced: m.Replaced}).Sides()
		return sides != nil && sides.PromotedOver != nil && sides.PromotedOver.WrittenAfter == want
	})
}

// oneWayPair is pair with a link over which east reaches west.
func oneWayPair(t *testing.T) (east, west *harness.Site, wire *harness.Link) {
	t.Helper()
	east, west = harness.StartSite(t, "east"), harness.NewSite(t, "west")
	wire = harness.NewLink(t, west.NATS, 0)
	west.Flags = []string{"--advertise", wire.URL()}
	west.Start()
	harness.Peers(t, "vms", east, west)
	return east, west, wire
}

func TestReplacedPrimaryLearnsOfItLater(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west, wire := oneWayPair(t)
	harness.FollowAll(t, east, west, "vms/idle", "vms/busy", "vms/plain", "vms/held")
	east.Kill()
	replacePrimary(west, "vms/idle", "vms/busy", "vms/held")
	west.Must("mirror", "promote", "--force", "vms/plain")
	wire.Cut()
	east.Start()
	east.Kill()
	east.Start()
	running := map[string]*nbdclient.Conn{"vms/busy": east.Dial("vms/busy/disk"), "vms/plain": east.Dial("vms/plain/disk")}
	write := func(dir, text string) {
		t.Helper()
		if err := running[dir].WriteAt(t.Context(), []byte(text), 0, true); err != nil {
			t.Fatal(err)
		}
	}
	write("vms/busy", "east")
	direct := east.Dial("vms/idle/disk")
	east.Must("snap", "create", "vms/idle/disk@s")
	guest := harness.StartGateway(t, []string{east.URL(), wire.URL()}).Dial("vms/held/disk")
	if err := direct.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	wire.Heal()

	east.AwaitState("vms/idle", "replaced")
	if err := direct.WriteAt(t.Context(), []byte("late"), 0, true); err == nil {
		t.Error("an open session has written to a replaced primary")
	}
	if err := direct.ReadAt(t.Context(), make([]byte, 512), 0); err != nil {
		t.Errorf("an open session cannot read: %v", err)
	}
	east.AwaitState("vms/held", "replaced")
	if err := guest.WriteAt(t.Context(), []byte("moved"), 0, true); err != nil {
		t.Fatal(err)
	}
	west.ExpectPrefix("vms/held/disk", "moved")

	expectWrittenAfter(east, "vms/plain", api.WrittenNo)
	for _, dir := range []string{"vms/busy", "vms/plain"} {
		east.AwaitState(dir, "split_brain")
		west.AwaitState(dir, "split_brain")
		write(dir, "runs on")
		expectWrittenAfter(east, dir, api.WrittenYes)
	}
	east.Terminate()
	east.Start()
	expectReadOnly(east, "vms/busy/disk")
	expectWrittenAfter(east, "vms/busy", api.WrittenYes)
}

// The round of the watch ends during the comparison, as it does for some of many directories on any link.
func TestReplacedPrimariesAreComparedOverASlowLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west, wire := oneWayPair(t)
	harness.FollowAll(t, east, west, "vms/a")
	west.Must("mirror", "pause", "vms/a")
	east.Put("vms/a/disk", 0, []byte("east"))
	east.Kill()
	replacePrimary(west, "vms/a")
	wire.SetSpeed(faultlink.Speed{RoundTrip: 1300 * time.Millisecond})
	east.Start()
	expectWrittenAfter(east, "vms/a", api.WrittenNo)
}
