//go:build medium || long

package crash_test

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

const (
	localDir  = "vms/prod"
	localDisk = localDir + "/disk"
	localSwap = localDir + "/swap"
)

// awaitEmpty returns when an image has no data at a site.
func awaitEmpty(s *harness.Site, image string) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, image+" is empty at "+s.Name, func() error {
		n := s.Allocated(image)
		return harness.Unless(n == 0, "it has %d bytes", n)
	})
}

// TestLocalImage takes an image that is not mirrored through a kill, a fail-over, a fail-back, and back into the
// mirror.
func TestLocalImage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage(localDisk, "8MiB")
	east.CreateImage(localSwap, "8MiB", "--object-size", "1MiB")
	west.Must("mirror", "add", localDir)
	l := harness.NewLoad(t, 8<<20, localSwap)
	w := l.Start(east)
	w.AwaitWrites(100)
	east.Refused(5, "busy", "image", "feature", "enable", localSwap, "local")
	w.End()
	harness.AwaitLevel(t, east, west, localDir)

	east.MustUnused("image", "feature", "enable", localSwap, "local")
	l.DemandComplete(east)
	before := harness.AwaitLevel(t, east, west, localDir)
	awaitEmpty(west, localSwap)
	w = l.Start(east)
	w.AwaitWrites(300)
	if now := east.Mirror(localDir).Position; now != before {
		t.Errorf("writes to a local image moved the directory's journal from %v to %v", before, now)
	}
	east.Kill()
	w.Abandon()
	east.Start()
	l.DemandComplete(east)
	harness.AwaitLevel(t, east, west, localDir)
	west.Must("mirror", "verify", localDir)

	if r := east.Run("snap", "create", localDir+"@night"); r.Code != 0 || !harness.Contains(r.Stderr, "left out: swap") || harness.Contains(r.Stdout, "swap") {
		t.Errorf("a snapshot of the directory: %v", r)
	}
	east.Must("mirror", "demote", localDir) // and no other node takes over
	east.Promote(localDir)
	l.DemandComplete(east)

	east.Must("mirror", "demote", localDir)
	west.Promote(localDir)
	awaitEmpty(west, localSwap)
	west.Put(localSwap, 0, bytes.Repeat([]byte{0x3e}, 4096))
	harness.Await(t, harness.WaitTimeout, "east gives the space back", func() error {
		left, _ := filepath.Glob(filepath.Join(east.Data(), "replicas", "*.local"))
		return harness.Unless(len(left) == 0 && len(east.Lifecycle("local_dropped")) == 1, "%v", left)
	})
	west.Must("mirror", "demote", localDir)
	east.Promote(localDir)
	awaitEmpty(east, localSwap)

	east.Put(localSwap, 4096, bytes.Repeat([]byte{0xea}, 2<<20))
	content := east.Digest(localSwap)
	east.MustUnused("image", "feature", "disable", localSwap, "local")
	harness.AwaitLevel(t, east, west, localDir)
	if east.Digest(localSwap) != content || west.Digest(localSwap) != content {
		t.Error("an image that is mirrored again lacks what it held")
	}
}

// TestLocalContentAtAnotherNode has a directory wait for the node that has its local images, whose journal was cut,
// until an operator gives them up.
func TestLocalContentAtAnotherNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east := harness.StartSite(t, "east", "--services", "replayer,policy,notifier")
	node := func(name string) *harness.Site {
		n := *east
		n.Socket += name
		n.Process = east.ServeAt(east.Data()+name, name, "--node", name, "--services", "journal", "--nats-url", east.URL(),
			"--journal-max-bytes", "64MiB", "--nbd", "unix:"+n.Socket, "--http", "")
		n.AwaitReady(t)
		return &n
	}
	says := func(text string) {
		t.Helper()
		harness.Await(t, harness.WaitTimeout, "the map says "+text, func() error {
			out := east.Must("-o", "json", "mirror", "dirmap", localDir)
			return harness.Unless(harness.Contains(out, text), "%s", out)
		})
	}
	first := node("first")
	east.CreateImage(localSwap, "8MiB")
	east.Must("image", "feature", "enable", localSwap, "local")
	for fill := range byte(10) {
		first.Put(localSwap, 0, bytes.Repeat([]byte{fill}, 8<<20))
	}
	content, second := first.Digest(localSwap), node("second")
	first.Terminate()
	says("is at node first")
	first = node("first")
	says(`"mapped"`)
	if first.Digest(localSwap) != content {
		t.Error("the node that is back does not serve what it had")
	}

	first.Terminate()
	says("is at node first")
	east.Must("journal", "reset", "--local", localDir)
	says(`"mapped"`)
	awaitEmpty(second, localSwap)
}

// TestLocalPowerCut demands of local images what [TestPowerCut] does of others.
func TestLocalPowerCut(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	random, east := rand.New(rand.NewPCG(seeded.Seed(t), 0)), harness.NewInside(t, "east")
	east.Start()
	east.CreateImage(localSwap, cutImageBytes, "--object-size", "1MiB")
	l := harness.NewLoadOf(t, sectors(), localSwap)
	for cut := range 8 {
		east.MustUnused("image", "feature", []string{"enable", "enable", "enable", "disable"}[cut%4], localSwap, "local")
		w := l.Start(east.Site)
		w.AwaitWrites(random.Int64N(100))
		v := l.Work.Verify()
		east.CutPower(random, func() { v = l.Work.Verify() })
		w.Abandon()
		east.Start()
		l.Show(east.Site, v)
		if err := v.Result().Durable(); err != nil {
			t.Fatalf("after %d power cuts: %v", cut+1, err)
		}
		l.Work.Continue(v)
	}
	east.Stop()
}
