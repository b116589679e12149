package e2e_test

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

const parcelImage = "vms/new/disk"

// parcelSite is a cluster whose pool vms has three masters, and a disk to import.
type parcelSite struct {
	*cluster
	file string
	sum  [sha256.Size]byte
}

func newParcelSite(t *testing.T, flags ...string) *parcelSite {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t) // a needless take-over would end a parcel
	return withDisk(newCluster(t, "east", flags...), 32<<20+512)
}

func withDisk(c *cluster, bytes int) *parcelSite {
	disk := make([]byte, bytes)
	rand.NewChaCha8([32]byte{}).Read(disk)
	clear(disk[5000:90000])
	p := &parcelSite{c, filepath.Join(c.t.TempDir(), "disk.raw"), sha256.Sum256(disk)}
	if err := os.WriteFile(p.file, disk, 0o600); err != nil {
		c.t.Fatal(err)
	}
	return p
}

// up starts the site, and returns its first node.
func (p *parcelSite) up() *site {
	p.start(p.nodes...)
	p.nodes[0].must("pool", "create", "vms")
	return p.nodes[0]
}

func (s *site) parcels(pattern string) []string {
	found, _ := filepath.Glob(filepath.Join(s.data(), "*", "*", "parcel-"+pattern))
	return found
}

// pausedImport starts an import, and suspends it when data arrive.
func (p *parcelSite) pausedImport(image string) *process {
	p.t.Helper()
	cmd := exec.Command(tidemark, "image", "import", p.file, image, "--nats-url", p.nodes[0].url(), "--timeout", "60s")
	cmd.Env = append(withTimeouts(p.t, false), "TMPDIR="+p.t.TempDir())
	command := startCommand(p.t, "import", filepath.Join(p.t.TempDir(), "log"), cmd)
	p.awaitData()
	command.pause()
	return command
}

func (p *parcelSite) awaitData() {
	p.t.Helper()
	awaitEvery(p.t, time.Millisecond, waitTimeout, "data arrive", func() error {
		return unless(len(p.nodes[0].parcels("*.part/layers/1.img")) > 0, "no parcel has any")
	})
}

func (p *parcelSite) finish(command *process) {
	p.t.Helper()
	if command.resume(); command.exitCode(p.t) != 0 {
		p.t.Fatal(command.lastWords())
	}
}

// demandWhole checks an image at all nodes, that no parcel is left, and whether data have gone through the journal.
func (p *parcelSite) demandWhole(image string, journaled bool) {
	p.t.Helper()
	dir := filepath.Dir(image)
	p.awaitWhole(dir)
	for _, n := range p.nodes {
		p.demandAt(n, image)
	}
	p.awaitNoParcels()
	p.nodes[0].demandJournaled(dir, journaled)
}

// demandJournaled checks whether a directory's data have gone through its journal, where 32 MiB take over 100 entries.
func (s *site) demandJournaled(dir string, want bool) {
	s.t.Helper()
	if n := query[struct{ Entries int }](s, "journal", "status", dir).Entries; n > 60 != want {
		s.t.Errorf("the journal of %s has had %d entries", dir, n)
	}
}

func (p *parcelSite) awaitNoParcels() {
	p.t.Helper()
	for _, n := range p.nodes {
		await(p.t, waitTimeout, "no parcel is left", func() error { return unless(len(n.parcels("*")) == 0, "%q", n.parcels("*")) })
	}
}

func (p *parcelSite) demandAt(s *site, image string) {
	p.t.Helper()
	if s.digest(image) != p.sum {
		p.t.Errorf("%s has other content at %s", image, s.node())
	}
}

func TestParcelOutlivesItsNodes(t *testing.T) {
	p := newParcelSite(t)
	s := p.up()
	s.must("image", "import", p.file, parcelImage)
	owner := p.owner(parcelImage, p.nodes...)
	for _, n := range p.nodes {
		n.kill()
	}
	p.start(p.but(owner)...)
	p.demandAt(p.owner(parcelImage, p.but(owner)...), parcelImage)
	p.start(owner)
	p.demandWhole(parcelImage, false)
	s.scrubFinds("vms/new", 0)
	s.must("image", "import", p.file, "vms/new/second")
	p.demandWhole("vms/new/second", true)
}

func TestParcelLosesANode(t *testing.T) {
	p := newParcelSite(t)
	p.up()
	for _, role := range []string{"owner", "standby"} {
		image := "vms/" + role + "/disk"
		command := p.pausedImport(image)
		victim := p.owner(image+api.ImportSuffix, p.nodes...)
		if role == "standby" {
			victim = p.but(victim)[1]
		}
		victim.kill()
		p.finish(command)
		p.start(victim)
		p.demandWhole(image, true)
	}
}

func TestParcelBesideOtherCommands(t *testing.T) {
	need(t, "qemu-img")
	p := newParcelSite(t)
	s := p.up()
	p.pausedImport(parcelImage).kill()
	s.refused(3, "not_found", "image", "info", parcelImage)
	s.must("image", "import", p.file, parcelImage)
	p.demandWhole(parcelImage, false)

	runTool(t, "", "qemu-img", "convert", "-O", "qcow2", p.file, p.file+".qcow2")
	command := p.pausedImport("vms/two/a")
	s.must("snap", "create", "vms/two@meanwhile")
	s.must("image", "import", p.file+".qcow2", "vms/two/b", "--format", "qcow2")
	p.finish(command)
	p.demandWhole("vms/two/a", false)
	p.demandWhole("vms/two/b", false)

	command = p.pausedImport("vms/past/disk")
	s.must("history", "set", "vms/past", "--keep", "1h")
	p.finish(command)
	p.demandWhole("vms/past/disk", true)
}

// A node's folder is put back from a backup, and the journal still continues it.
func TestCopyWithoutTheParcelIsRebuilt(t *testing.T) {
	p := newParcelSite(t)
	p.up()
	command := p.pausedImport(parcelImage)
	owner := p.owner(parcelImage+api.ImportSuffix, p.nodes...)
	folder, earlier := filepath.Dir(owner.parcels("*")[0]), filepath.Join(t.TempDir(), "copy")
	owner.pause()
	runTool(t, "", "cp", "-a", folder, earlier)
	owner.resume()
	p.finish(command)
	for _, n := range p.nodes {
		n.kill()
	}
	runTool(t, "", "rm", "-r", folder)
	runTool(t, "", "mv", earlier, folder)
	p.start(p.nodes...)
	p.demandAt(p.owner(parcelImage, p.nodes...), parcelImage)
	p.demandWhole(parcelImage, false)
}

func TestParcelsOfRestores(t *testing.T) {
	p := newParcelSite(t, newVault(t).flag())
	s := p.up()
	s.must(inVault("init")...)
	s.must("image", "import", p.file, "vms/a/disk")
	s.createImage("vms/a/empty", "1MiB")
	s.must("image", "import", p.file, "vms/b/disk")
	s.backUpToVault("vms/a")
	id := s.backUpToVault("vms/b").ID
	s.must(restoreLatest("vms", "all", "--wait")...)
	p.demandWhole("all/a/disk", false)
	p.demandWhole("all/b/disk", false)

	ownerOf := func(dir string) *site {
		p.awaitData()
		return p.owner(query[[]api.Image](s, "image", "list", dir)[0].Name, p.nodes...)
	}
	s.must(restoreLatest("vms/b", "again", "--bandwidth", "4MiB")...)
	victim := ownerOf("again/b")
	victim.kill()
	p.start(victim)
	p.awaitWhole("again/b")
	s.must(restoreLatest("vms/b", "again", "--wait")...)
	p.demandWhole("again/b/disk", false)

	s.must(inVault("restore", id, "all/c", "--bandwidth", "8MiB")...)
	victim = p.but(ownerOf("all/c"))[1]
	victim.terminate()
	p.start(victim)
	p.owner("all/c/disk", p.nodes...)
	p.demandWhole("all/c/disk", true)
}

func TestParcelInAMirroredPool(t *testing.T) {
	p := newParcelSite(t)
	east, west := p.up(), newSite(t, "west")
	west.binary = thirdRelease.program(t)
	west.start()
	peers(t, "vms", east, west)
	command := p.pausedImport(parcelImage)
	west.must("mirror", "add", "vms/new")
	await(t, waitTimeout, "west is told to wait", func() error {
		r := west.run("mirror", "status", "vms/new")
		return unless(contains(r.stdout, "being imported"), "%v", r)
	})
	p.finish(command)
	awaitLevel(t, east, west, "vms/new")
	p.demandAt(west, parcelImage)
	p.demandWhole(parcelImage, false)

	east.must("dir", "create", "vms/followed")
	west.must("mirror", "add", "vms/followed")
	awaitLevel(t, east, west, "vms/followed")
	east.must("image", "import", p.file, "vms/followed/disk")
	awaitLevel(t, east, west, "vms/followed")
	p.demandAt(west, "vms/followed/disk")
	p.demandWhole("vms/followed/disk", true)
}

func TestParcelsAndTheThirdRelease(t *testing.T) {
	p := newParcelSite(t)
	s, old := p.up(), thirdRelease.program(t)
	importBy := func(program, image string) {
		if r := runProgram(t, program, nil, "image", "import", p.file, image, "--nats-url", s.url(), "--timeout", "60s"); r.code != 0 {
			t.Fatal(r)
		}
		p.demandWhole(image, true)
	}
	importBy(old, "vms/old/disk")
	s.must("image", "import", p.file, parcelImage)
	for _, n := range p.nodes {
		n.terminate()
		n.binary = old
		p.start(n)
		p.demandWhole(parcelImage, false)
		importBy(tidemark, "vms/"+n.node()+"/disk")
	}
}

// Each service has a key of its own there.
func TestParcelsOnExternalNATS(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	all, p, v := installCluster(t, "east"), withDisk(&cluster{t: t}, 32<<20), newVault(t)
	all.startNATS()
	for _, i := range all {
		i.settings["TIDEMARK_JOURNAL_FLAGS"] += " " + v.flag()
		i.startServices()
		p.nodes = append(p.nodes, i.site)
	}
	s := p.nodes[2]
	s.createImage("other/a/disk", "1MiB")
	p.keepThrice("other/a") // all nodes have joined
	s.must("pool", "create", "vms")
	s.must("image", "import", p.file, parcelImage)
	s.must(inVault("init")...)
	s.must(inVault("restore", s.backUpToVault("vms/new").ID, "vms/restored", "--wait")...)
	p.demandAt(p.owner("vms/restored/disk", p.nodes...), "vms/restored/disk")
	s.demandJournaled("vms/new", false)
	s.demandJournaled("vms/restored", false)
}

// Release 0.3.0 denies that key the requests about parcels.
func TestParcelWithADriversKey(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	runCommand(t, nil, "access", "key", secret)
	p := newParcelSite(t, "--auth", "--cluster-secret-file", secret)
	for _, n := range p.nodes {
		n.creds, n.revoked = filepath.Join(n.data(), "operator.nk"), []string{"parcel.begin"}
	}
	s := p.up()
	driver := s.invite(t, "driver").commands
	driver.must("image", "import", p.file, parcelImage)
	p.demandWhole(parcelImage, false)
	for _, n := range p.nodes {
		n.terminate()
		n.binary = thirdRelease.program(t)
	}
	p.start(p.nodes...)
	driver.must("image", "import", p.file, "vms/old/disk")
	p.demandWhole("vms/old/disk", true)
}

func TestParcelOnFullDisks(t *testing.T) {
	p := newParcelSite(t)
	for _, n := range p.nodes {
		n.onDisk("256")
	}
	s, large := p.up(), withDisk(p.cluster, 256<<20)
	if r := s.run("image", "import", large.file, "vms/large/disk"); r.code == 0 || !contains(r.stderr, "free") {
		t.Fatal(r)
	}
	p.awaitNoParcels()
	if left := query[[]any](s, "image", "list", "vms/large"); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
	for _, n := range p.nodes {
		await(t, waitTimeout, "the image's files are deleted", func() error {
			left, err := filepath.Glob(filepath.Join(n.data(), "replicas", "*", "layers", "*"))
			return unless(len(left) == 0, "%q, %v", left, err)
		})
	}
	s.must("image", "import", p.file, parcelImage)
	p.demandWhole(parcelImage, false)
}

// TestFillNumbers times whole commands that fill 512 MiB with three masters. It runs only when TIDEMARK_NUMBERS says how
// many rounds:
//
//	TIDEMARK_NUMBERS=3 go test -run TestFillNumbers -v ./e2e
func TestFillNumbers(t *testing.T) {
	const mebibytes = 512
	rounds := numbersRounds(t)
	sitetest.ProductionTimeouts(t)
	p := withDisk(newCluster(t, "east", newVault(t).flag()), mebibytes<<20)
	s := p.up()
	s.must(inVault("init")...)
	s.must("image", "import", p.file, parcelImage)
	id := s.backUpToVault("vms/new").ID
	rate := func(args ...string) float64 {
		syscall.Sync()
		began := time.Now()
		s.must(args...)
		return mebibytes / time.Since(began).Seconds()
	}
	var imports, restores []float64
	for round := range rounds {
		a, b := fmt.Sprint("vms/a", round), fmt.Sprint("vms/b", round)
		imports = append(imports, rate("image", "import", p.file, a+"/disk"))
		s.must("image", "remove", a+"/disk")
		restores = append(restores, rate(inVault("restore", id, b, "--wait")...))
		s.must("image", "remove", b+"/disk")
	}
	slices.Sort(imports)
	slices.Sort(restores)
	t.Logf("MiB/s into a new directory: import %.0f, restore %.0f", imports, restores)
	t.Logf("MiB/s through the journal: import %.0f", rate("image", "import", p.file, "vms/new/second"))
}
