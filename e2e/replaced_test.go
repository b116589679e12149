package e2e_test

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// replacePrimary promotes directories of pool vms as a forced fail-over does, without its checks and waits.
func (s *site) replacePrimary(dirs ...string) {
	s.t.Helper()
	nc, err := nats.Connect(s.url())
	if err != nil {
		s.t.Fatal(err)
	}
	defer nc.Close()
	for _, dir := range dirs {
		name := events.DirectoryName{Pool: "vms", Path: dir[len("vms"):]}
		if err := api.MirrorPromote.Do(s.t.Context(), api.ToSite(nc), api.Promote{DirectoryName: name, Force: true, Replace: true}); err != nil {
			s.t.Fatal(err)
		}
	}
}

// expectReadOnly fails unless the first session that an image admits is read-only.
func (s *site) expectReadOnly(image string) {
	s.t.Helper()
	conn := s.dial(image)
	defer hangUp(conn)
	if err := conn.WriteAt(s.t.Context(), []byte("mistake"), 0, true); err == nil {
		s.t.Fatalf("site %s has taken a write to %s", s.name, image)
	}
}

func (s *site) expectPrefix(image, want string) {
	s.t.Helper()
	s.contents(image, func(offset uint64, p []byte) {
		if offset == 0 && !bytes.HasPrefix(p, []byte(want)) {
			s.t.Errorf("%s at %s begins with %q, want %q", image, s.name, p[:len(want)], want)
		}
	})
}

func (s *site) awaitMirror(dir, what string, ok func(overview.Mirror) bool) {
	s.t.Helper()
	await(s.t, waitTimeout, what, func() error {
		all, err := try[[]overview.Mirror](s, "mirror", "status", dir)
		return errors.Join(err, unless(len(all) == 1 && ok(all[0]), "%+v", all))
	})
}

func (s *site) expectWrittenAfter(dir string, want api.Written) {
	s.t.Helper()
	s.awaitMirror(dir, "written after the promotion: "+string(want), func(m overview.Mirror) bool {
		sides := (&api.Status{Split: m.Split, Replaced: m.Replaced}).Sides()
		return sides != nil && sides.PromotedOver != nil && sides.PromotedOver.WrittenAfter == want
	})
}

// followAll creates directories with one disk each, and waits until west has them.
func followAll(t *testing.T, east, west *site, dirs ...string) {
	t.Helper()
	for _, dir := range dirs {
		east.createImage(dir+"/disk", "1MiB")
	}
	west.must("mirror", "add", "vms", "--all")
	for _, dir := range dirs {
		awaitLevel(t, east, west, dir)
	}
}

// oneWayPair is pair with a link over which east reaches west.
func oneWayPair(t *testing.T) (east, west *site, wire *link) {
	t.Helper()
	east, west = startSite(t, "east"), newSite(t, "west")
	wire = newLink(t, west.nats, 0)
	west.flags = []string{"--advertise", wire.URL()}
	west.start()
	peers(t, "vms", east, west)
	return east, west, wire
}

func TestReplacedPrimaryDoesNotComeBack(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	var dirs []string
	for i := range 20 {
		dirs = append(dirs, fmt.Sprintf("vms/g%d", i))
	}
	followAll(t, east, west, dirs...)
	west.must("mirror", "pause", "vms/g0")
	east.kill()
	east.start() // west lags by a tag
	east.put("vms/g0/disk", 0, []byte("east"))
	east.kill()
	west.replacePrimary(dirs...)
	west.put("vms/g0/disk", 0, []byte("west"))
	west.kill()
	west.start()

	east.start()
	for _, dir := range dirs {
		east.expectReadOnly(dir + "/disk")
	}
	east.refused(5, "not_primary", "snap", "create", "vms/g0/disk@s")
	east.refused(5, "busy", "mirror", "promote", "vms/g0")
	east.expectWrittenAfter("vms/g0", api.WrittenNo)
	west.awaitMirror("vms/g0", "west sees the replaced primary", func(m overview.Mirror) bool { return m.Replaces != nil })
	startGateway(t, []string{east.url(), west.url()}).exports().expectPrefix("vms/g0/disk", "west")

	west.terminate()
	east.kill()
	east.start()
	east.expectReadOnly("vms/g0/disk")
	east.expectPrefix("vms/g0/disk", "east")
	west.start()

	east.must("mirror", "resync", "--keep", "west", "--keep-refused", "vms/g0")
	east.must("mirror", "demote", "vms/g1")
	for _, dir := range dirs[:2] {
		awaitLevel(t, west, east, dir)
		west.must("mirror", "demote", dir)
		east.promote(dir)
	}
	for _, s := range []*site{east, west} {
		if found := s.lifecycle(string(events.Diverged)); len(found) > 0 {
			t.Errorf("site %s has reported a split brain: %v", s.name, found)
		}
	}
	east.must("mirror", "promote", "--force", "vms/g2/...")
	east.kill()
	east.start()
	east.expectPrefix("vms/g0/disk", "west")
	for _, dir := range dirs[:3] { // the record is void
		east.put(dir+"/disk", 0, []byte("again"))
	}
	east.expectReadOnly("vms/g3/disk")
	west.awaitState("vms/g2", "split_brain")
}

func TestReplacedPrimaryLearnsOfItLater(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west, wire := oneWayPair(t)
	followAll(t, east, west, "vms/idle", "vms/busy", "vms/plain", "vms/held")
	east.kill()
	west.replacePrimary("vms/idle", "vms/busy", "vms/held")
	west.must("mirror", "promote", "--force", "vms/plain")
	wire.Cut()
	east.start()
	east.kill()
	east.start()
	east.put("vms/busy/disk", 0, []byte("east"))
	direct := east.dial("vms/idle/disk")
	east.must("snap", "create", "vms/idle/disk@s")
	guest := startGateway(t, []string{east.url(), wire.URL()}).dial("vms/held/disk")
	if err := direct.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	wire.Heal()

	east.awaitState("vms/idle", "replaced")
	if err := direct.WriteAt(t.Context(), []byte("late"), 0, true); err == nil {
		t.Error("an open session has written to a replaced primary")
	}
	if err := direct.ReadAt(t.Context(), make([]byte, 512), 0); err != nil {
		t.Errorf("an open session cannot read: %v", err)
	}
	east.awaitState("vms/held", "replaced")
	if err := guest.WriteAt(t.Context(), []byte("moved"), 0, true); err != nil {
		t.Fatal(err)
	}
	west.expectPrefix("vms/held/disk", "moved")

	east.expectWrittenAfter("vms/plain", api.WrittenNo)
	for _, dir := range []string{"vms/busy", "vms/plain"} {
		east.awaitState(dir, "split_brain")
		west.awaitState(dir, "split_brain")
		east.put(dir+"/disk", 0, []byte("runs on"))
		east.expectWrittenAfter(dir, api.WrittenYes)
	}
	east.terminate()
	east.start()
	east.expectReadOnly("vms/busy/disk")
	east.expectWrittenAfter("vms/busy", api.WrittenYes)
}

func TestReplacedPrimaryInACluster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, west := newCluster(t, "east"), startSite(t, "west")
	c.start(c.nodes...)
	peers(t, "vms", c.nodes[0], west)
	followAll(t, c.nodes[0], west, "vms/a")
	c.keepThrice("vms/a")
	for _, node := range c.nodes {
		node.kill()
	}
	west.replacePrimary("vms/a")
	c.start(c.nodes...)
	var owner *site
	c.nodes[0].awaitMirror("vms/a", "it is replaced", func(m overview.Mirror) bool {
		owner, _ = lists.Find(c.nodes, func(s *site) bool { return s.node() == m.Node })
		return m.Replaced != nil
	})
	await(t, waitTimeout, "the standbys have the claim", func() error {
		r := owner.run("cluster", "status", "vms/a", "-o", "json")
		return unless(contains(r.stdout, "masters_synced"), "%v", r)
	})
	west.kill()
	owner.kill()
	left := c.but(owner)
	left[0].awaitMirror("vms/a", "the next owner is replaced too", func(m overview.Mirror) bool { return m.Replaced != nil && m.Node != owner.node() })
	left[0].must("mirror", "promote", "--force", "vms/a")
	c.owner("vms/a/disk", left...).put("vms/a/disk", 0, []byte("east"))
}

// Release 0.3.0 ignores the record, and mirrors the claim that holds it.
func TestReplacedPrimaryOfAnEarlierRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := newSite(t, "east"), startSite(t, "west")
	east.binary = thirdRelease.program(t)
	east.start()
	peers(t, "vms", east, west)
	followAll(t, east, west, "vms/a")
	east.kill()
	west.replacePrimary("vms/a")
	west.put("vms/a/disk", 0, []byte("west"))
	east.start()
	west.awaitState("vms/a", "split_brain")
	east.must("mirror", "demote", "vms/a")
	awaitLevel(t, west, east, "vms/a")
	east.terminate()
	east.start()
	east.expectPrefix("vms/a/disk", "west")
}

func TestReplacedPrimaryIsNotAwaitedByFlushes(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	followAll(t, east, west, "vms/a")
	west.must("mirror", "set", "vms/a", "--synchronous", "--when-away", "wait")
	east.kill()
	west.replacePrimary("vms/a")
	west.put("vms/a/disk", 0, []byte("west"))
	west.terminate()
	west.start()
	west.put("vms/a/disk", 0, []byte("west"))
	east.start()
	east.awaitState("vms/a", "replaced")
	east.must("mirror", "demote", "vms/a")
	west.awaitMirror("vms/a", "it is synchronous again", func(m overview.Mirror) bool { return m.Synchronous.State == api.Synchronous })
}

// The site that took over is lost too, when east follows only one of its directories again.
func TestReplacedPrimaryInASecondDisaster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	followAll(t, east, west, "vms/a", "vms/b")
	east.kill()
	west.must("failover", "--force", "vms")
	east.start()
	east.awaitState("vms/a", "replaced")
	east.awaitState("vms/b", "replaced")
	east.must("image", "export", "vms/b/disk", filepath.Join(t.TempDir(), "disk"))
	east.must("mirror", "demote", "vms/a")
	awaitLevel(t, west, east, "vms/a")
	west.kill()
	east.must("failover", "--force", "vms/a")
	if r := east.run("failover", "--force", "vms/b"); r.code != 5 || !contains(r.stdout, "mirror promote --force") {
		t.Errorf("%v", r)
	}
	east.must("mirror", "promote", "--force", "vms/b")
	west.start()
	west.expectReadOnly("vms/a/disk")
	west.awaitState("vms/b", "split_brain")
	east.terminate()
	east.start()
	east.put("vms/a/disk", 0, []byte("east"))
	east.put("vms/b/disk", 0, []byte("east"))
}

// During an upgrade, policy may accept a record that the journal service does not write.
func TestForcedFailOverAtAnOlderJournalService(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := startSite(t, "east"), newSite(t, "west")
	west.serve("log", "--services", "policy,notifier", "--nats-listen", west.nats, "--http", west.http).awaitReady(t)
	present := west.binary
	west.binary = thirdRelease.program(t)
	west.process = west.serve("hosts", "--services", "journal,replayer", "--nats-url", west.url(), "--nbd", "unix:"+west.socket, "--http", "")
	west.process.awaitReady(t)
	west.binary = present
	peers(t, "vms", east, west)
	followAll(t, east, west, "vms/a")
	west.must("mirror", "set", "vms/a", "--synchronous", "--when-away", "wait")
	east.kill()
	if r := west.run("failover", "--force", "vms", "-o", "json"); r.code != 0 || !contains(r.stdout, "cannot record") {
		t.Fatal(r)
	}
	west.put("vms/a/disk", 0, []byte("west"))
}

// The round of the watch ends during the comparison, as it does for some of many directories on any link.
func TestReplacedPrimariesAreComparedOverASlowLink(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west, wire := oneWayPair(t)
	followAll(t, east, west, "vms/a")
	west.must("mirror", "pause", "vms/a")
	east.put("vms/a/disk", 0, []byte("east"))
	east.kill()
	west.replacePrimary("vms/a")
	wire.SetSpeed(faultlink.Speed{RoundTrip: 1300 * time.Millisecond})
	east.start()
	east.expectWrittenAfter("vms/a", api.WrittenNo)
}
