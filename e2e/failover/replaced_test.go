package failover_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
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

func TestReplacedPrimaryDoesNotComeBack(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	var dirs []string
	for i := range 20 {
		dirs = append(dirs, fmt.Sprintf("vms/g%d", i))
	}
	harness.FollowAll(t, east, west, dirs...)
	west.Must("mirror", "pause", "vms/g0")
	east.Kill()
	east.Start() // west lags by a tag
	east.Put("vms/g0/disk", 0, []byte("east"))
	east.Kill()
	replacePrimary(west, dirs...)
	west.Put("vms/g0/disk", 0, []byte("west"))
	west.Kill()
	west.Start()

	east.Start()
	for _, dir := range dirs {
		expectReadOnly(east, dir+"/disk")
	}
	east.Refused(5, "not_primary", "snap", "create", "vms/g0/disk@s")
	east.Refused(5, "busy", "mirror", "promote", "vms/g0")
	expectWrittenAfter(east, "vms/g0", api.WrittenNo)
	awaitMirror(west, "vms/g0", "west sees the replaced primary", func(m overview.Mirror) bool { return m.Replaces != nil })
	harness.StartGateway(t, []string{east.URL(), west.URL()}).Exports().ExpectPrefix("vms/g0/disk", "west")

	west.Terminate()
	east.Kill()
	east.Start()
	expectReadOnly(east, "vms/g0/disk")
	east.ExpectPrefix("vms/g0/disk", "east")
	west.Start()

	east.Must("mirror", "resync", "--keep", "west", "--keep-refused", "vms/g0")
	east.Must("mirror", "demote", "vms/g1")
	for _, dir := range dirs[:2] {
		harness.AwaitLevel(t, west, east, dir)
		west.Must("mirror", "demote", dir)
		east.Promote(dir)
	}
	for _, s := range []*harness.Site{east, west} {
		if found := s.Lifecycle(string(events.Diverged)); len(found) > 0 {
			t.Errorf("site %s has reported a split brain: %v", s.Name, found)
		}
	}
	east.Must("mirror", "promote", "--force", "vms/g2/...")
	east.Kill()
	east.Start()
	east.ExpectPrefix("vms/g0/disk", "west")
	for _, dir := range dirs[:3] { // the record is void
		east.Put(dir+"/disk", 0, []byte("again"))
	}
	expectReadOnly(east, "vms/g3/disk")
	west.AwaitState("vms/g2", "split_brain")
}

func TestReplacedPrimaryLearnsOfItLater(t *testing.T) {
	sitetest.Long(t)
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
	east.Put("vms/busy/disk", 0, []byte("east"))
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
		east.Put(dir+"/disk", 0, []byte("runs on"))
		expectWrittenAfter(east, dir, api.WrittenYes)
	}
	east.Terminate()
	east.Start()
	expectReadOnly(east, "vms/busy/disk")
	expectWrittenAfter(east, "vms/busy", api.WrittenYes)
}

func TestReplacedPrimaryInACluster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, west := harness.NewCluster(t, "east"), harness.StartSite(t, "west")
	c.Start(c.Nodes...)
	harness.Peers(t, "vms", c.Nodes[0], west)
	harness.FollowAll(t, c.Nodes[0], west, "vms/a")
	c.KeepThrice("vms/a")
	for _, node := range c.Nodes {
		node.Kill()
	}
	replacePrimary(west, "vms/a")
	c.Start(c.Nodes...)
	var owner *harness.Site
	awaitMirror(c.Nodes[0], "vms/a", "it is replaced", func(m overview.Mirror) bool {
		owner, _ = lists.Find(c.Nodes, func(s *harness.Site) bool { return s.Node() == m.Node })
		return m.Replaced != nil
	})
	harness.Await(t, harness.WaitTimeout, "the standbys have the claim", func() error {
		r := owner.Run("cluster", "status", "vms/a", "-o", "json")
		return harness.Unless(harness.Contains(r.Stdout, "masters_synced"), "%v", r)
	})
	west.Kill()
	owner.Kill()
	left := c.But(owner)
	awaitMirror(left[0], "vms/a", "the next owner is replaced too", func(m overview.Mirror) bool { return m.Replaced != nil && m.Node != owner.Node() })
	left[0].Must("mirror", "promote", "--force", "vms/a")
	c.Owner("vms/a/disk", left...).Put("vms/a/disk", 0, []byte("east"))
}

// Release 0.3.0 ignores the record, and mirrors the claim that holds it.
func TestReplacedPrimaryOfAnEarlierRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.NewSite(t, "east"), harness.StartSite(t, "west")
	east.Binary = harness.ThirdRelease.Program(t)
	east.Start()
	harness.Peers(t, "vms", east, west)
	harness.FollowAll(t, east, west, "vms/a")
	east.Kill()
	replacePrimary(west, "vms/a")
	west.Put("vms/a/disk", 0, []byte("west"))
	east.Start()
	west.AwaitState("vms/a", "split_brain")
	east.Must("mirror", "demote", "vms/a")
	harness.AwaitLevel(t, west, east, "vms/a")
	east.Terminate()
	east.Start()
	east.ExpectPrefix("vms/a/disk", "west")
}

func TestReplacedPrimaryIsNotAwaitedByFlushes(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	harness.FollowAll(t, east, west, "vms/a")
	west.Must("mirror", "set", "vms/a", "--synchronous", "--when-away", "wait")
	east.Kill()
	replacePrimary(west, "vms/a")
	west.Put("vms/a/disk", 0, []byte("west"))
	west.Terminate()
	west.Start()
	west.Put("vms/a/disk", 0, []byte("west"))
	east.Start()
	east.AwaitState("vms/a", "replaced")
	east.Must("mirror", "demote", "vms/a")
	awaitMirror(west, "vms/a", "it is synchronous again", func(m overview.Mirror) bool { return m.Synchronous.State == api.Synchronous })
}

// The site that took over is lost too, when east follows only one of its directories again.
func TestReplacedPrimaryInASecondDisaster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	harness.FollowAll(t, east, west, "vms/a", "vms/b")
	east.Kill()
	west.Must("failover", "--force", "vms")
	east.Start()
	east.AwaitState("vms/a", "replaced")
	east.AwaitState("vms/b", "replaced")
	east.Must("image", "export", "vms/b/disk", filepath.Join(t.TempDir(), "disk"))
	east.Must("mirror", "demote", "vms/a")
	harness.AwaitLevel(t, west, east, "vms/a")
	west.Kill()
	east.Must("failover", "--force", "vms/a")
	if r := east.Run("failover", "--force", "vms/b"); r.Code != 5 || !harness.Contains(r.Stdout, "mirror promote --force") {
		t.Errorf("%v", r)
	}
	east.Must("mirror", "promote", "--force", "vms/b")
	west.Start()
	expectReadOnly(west, "vms/a/disk")
	west.AwaitState("vms/b", "split_brain")
	east.Terminate()
	east.Start()
	east.Put("vms/a/disk", 0, []byte("east"))
	east.Put("vms/b/disk", 0, []byte("east"))
}

// During an upgrade, policy may accept a record that the journal service does not write.
func TestForcedFailOverAtAnOlderJournalService(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.StartSite(t, "east"), harness.NewSite(t, "west")
	west.Serve("log", "--services", "policy,notifier", "--nats-listen", west.NATS, "--http", west.HTTP).AwaitReady(t)
	present := west.Binary
	west.Binary = harness.ThirdRelease.Program(t)
	west.Process = west.Serve("hosts", "--services", "journal,replayer", "--nats-url", west.URL(), "--nbd", "unix:"+west.Socket, "--http", "")
	west.Process.AwaitReady(t)
	west.Binary = present
	harness.Peers(t, "vms", east, west)
	harness.FollowAll(t, east, west, "vms/a")
	west.Must("mirror", "set", "vms/a", "--synchronous", "--when-away", "wait")
	east.Kill()
	if r := west.Run("failover", "--force", "vms", "-o", "json"); r.Code != 0 || !harness.Contains(r.Stdout, "cannot record") {
		t.Fatal(r)
	}
	west.Put("vms/a/disk", 0, []byte("west"))
}

// The round of the watch ends during the comparison, as it does for some of many directories on any link.
func TestReplacedPrimariesAreComparedOverASlowLink(t *testing.T) {
	sitetest.Long(t)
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
