package e2e_test

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

const (
	localDir  = "vms/prod"
	localDisk = localDir + "/disk"
	localSwap = localDir + "/swap"
)

// awaitEmpty returns when an image has no data at a site.
func (s *site) awaitEmpty(image string) {
	s.t.Helper()
	await(s.t, waitTimeout, image+" is empty at "+s.name, func() error {
		n := s.allocated(image)
		return unless(n == 0, "it has %d bytes", n)
	})
}

// TestLocalImage takes an image that is not mirrored through a kill, a fail-over, a fail-back, and back into the
// mirror.
func TestLocalImage(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	east.createImage(localDisk, "8MiB")
	east.createImage(localSwap, "8MiB", "--object-size", "1MiB")
	west.must("mirror", "add", localDir)
	l := newLoad(t, 8<<20, localSwap)
	w := l.start(east)
	w.awaitWrites(100)
	east.refused(5, "busy", "image", "feature", "enable", localSwap, "local")
	w.end()
	awaitLevel(t, east, west, localDir)

	east.mustUnused("image", "feature", "enable", localSwap, "local")
	l.demandComplete(east)
	before := awaitLevel(t, east, west, localDir)
	west.awaitEmpty(localSwap)
	w = l.start(east)
	w.awaitWrites(300)
	if now := east.mirror(localDir).Position; now != before {
		t.Errorf("writes to a local image moved the directory's journal from %v to %v", before, now)
	}
	east.kill()
	w.abandon()
	east.start()
	l.demandComplete(east)
	awaitLevel(t, east, west, localDir)
	west.must("mirror", "verify", localDir)

	if r := east.run("snap", "create", localDir+"@night"); r.code != 0 || !contains(r.stderr, "left out: swap") || contains(r.stdout, "swap") {
		t.Errorf("a snapshot of the directory: %v", r)
	}
	east.must("mirror", "demote", localDir) // and no other node takes over
	east.promote(localDir)
	l.demandComplete(east)

	east.must("mirror", "demote", localDir)
	west.promote(localDir)
	west.awaitEmpty(localSwap)
	west.put(localSwap, 0, bytes.Repeat([]byte{0x3e}, 4096))
	await(t, waitTimeout, "east gives the space back", func() error {
		left, _ := filepath.Glob(filepath.Join(east.data(), "replicas", "*.local"))
		return unless(len(left) == 0 && len(east.lifecycle("local_dropped")) == 1, "%v", left)
	})
	west.must("mirror", "demote", localDir)
	east.promote(localDir)
	east.awaitEmpty(localSwap)

	east.put(localSwap, 4096, bytes.Repeat([]byte{0xea}, 2<<20))
	content := east.digest(localSwap)
	east.mustUnused("image", "feature", "disable", localSwap, "local")
	awaitLevel(t, east, west, localDir)
	if east.digest(localSwap) != content || west.digest(localSwap) != content {
		t.Error("an image that is mirrored again lacks what it held")
	}
}

// TestLocalContentAtAnotherNode has a directory wait for the node that has its local images, whose journal was cut,
// until an operator gives them up.
func TestLocalContentAtAnotherNode(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east := startSite(t, "east", "--services", "replayer,policy,notifier")
	node := func(name string) *site {
		n := *east
		n.socket += name
		n.process = east.serveAt(east.data()+name, name, "--node", name, "--services", "journal", "--nats-url", east.url(),
			"--journal-max-bytes", "64MiB", "--nbd", "unix:"+n.socket, "--http", "")
		n.awaitReady(t)
		return &n
	}
	says := func(text string) {
		t.Helper()
		await(t, waitTimeout, "the map says "+text, func() error {
			out := east.must("-o", "json", "mirror", "dirmap", localDir)
			return unless(contains(out, text), "%s", out)
		})
	}
	first := node("first")
	east.createImage(localSwap, "8MiB")
	east.must("image", "feature", "enable", localSwap, "local")
	for fill := range byte(10) {
		first.put(localSwap, 0, bytes.Repeat([]byte{fill}, 8<<20))
	}
	content, second := first.digest(localSwap), node("second")
	first.terminate()
	says("is at node first")
	first = node("first")
	says(`"mapped"`)
	if first.digest(localSwap) != content {
		t.Error("the node that is back does not serve what it had")
	}

	first.terminate()
	says("is at node first")
	east.must("journal", "reset", "--local", localDir)
	says(`"mapped"`)
	second.awaitEmpty(localSwap)
}

// TestLocalPowerCut demands of local images what [TestPowerCut] does of others.
func TestLocalPowerCut(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	random, east := rand.New(rand.NewPCG(seeded.Seed(t), 0)), newInside(t, "east")
	east.start()
	east.createImage(localSwap, cutImageBytes, "--object-size", "1MiB")
	l := newLoadOf(t, sectors(), localSwap)
	for cut := range 8 {
		east.mustUnused("image", "feature", []string{"enable", "enable", "enable", "disable"}[cut%4], localSwap, "local")
		w := l.start(east.site)
		w.awaitWrites(random.Int64N(100))
		v := l.work.Verify()
		east.cutPower(random, func() { v = l.work.Verify() })
		w.abandon()
		east.start()
		l.show(east.site, v)
		if err := v.Result().Durable(); err != nil {
			t.Fatalf("after %d power cuts: %v", cut+1, err)
		}
		l.work.Continue(v)
	}
	east.stop()
}

// TestLocalWithReleasedVersion has a copy that does not understand the feature stand against it, from the end of a
// chain too, and has one refused that comes later.
func TestLocalWithReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	north := newSite(t, "north")
	north.binary = firstRelease.program(t)
	north.start()
	peers(t, "vms", west, north)
	for _, dir := range []string{"vms/chain", "vms/late"} {
		east.createImage(dir+"/swap", "1MiB")
		west.must("mirror", "add", dir)
		awaitLevel(t, east, west, dir)
	}
	west.createImage("vms/direct/swap", "1MiB")
	for dir, primary := range map[string]*site{"vms/direct": west, "vms/chain": east} {
		north.must("mirror", "add", dir)
		awaitLevel(t, primary, north, dir)
	}
	if r := west.run("image", "feature", "enable", "vms/direct/swap", "local"); r.code != 5 || !contains(r.stderr, "north.north-1") {
		t.Errorf("with an old follower: %v", r)
	}
	chain := events.PositionSubject(events.DirectoryID(east.idOf("vms/chain")), "west.west-1")
	positions, err := east.jetStream().Stream(t.Context(), events.StreamPositions)
	if err != nil {
		t.Fatal(err)
	}
	await(t, waitTimeout, "west speaks for its follower", func() error {
		m, err := positions.GetLastMsgForSubject(t.Context(), chain)
		if err != nil {
			return err
		}
		return unless(!bytes.Contains(m.Data, []byte("reads")), "it says what it reads itself")
	})
	east.refused(5, "busy", "image", "feature", "enable", "vms/chain/swap", "local")

	east.must("image", "feature", "enable", "vms/late/swap", "local")
	awaitLevel(t, east, west, "vms/late")
	north.must("mirror", "add", "vms/late")
	await(t, waitTimeout, "the old site is told why it cannot follow", func() error {
		state, _ := north.mirrorNow("vms/late")
		return unless(contains(state.Error, "does not understand: update it"), "%+v", state)
	})

	north.terminate()
	north.binary = ""
	north.start()
	east.mustUnless("understands", "image", "feature", "enable", "vms/chain/swap", "local")
	awaitLevel(t, east, north, "vms/chain")
	awaitLevel(t, east, north, "vms/late")
}
