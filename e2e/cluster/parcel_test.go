//go:build medium || long

package cluster_test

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

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

const parcelImage = "vms/new/disk"

// parcelSite is a cluster whose pool vms has three masters, and a disk to import.
type parcelSite struct {
	*harness.Cluster
	file string
	sum  [sha256.Size]byte
}

func newParcelSite(t *testing.T, flags ...string) *parcelSite {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t) // a needless take-over would end a parcel
	return withDisk(harness.NewCluster(t, "east", flags...), 32<<20+512)
}

func withDisk(c *harness.Cluster, bytes int) *parcelSite {
	disk := make([]byte, bytes)
	rand.NewChaCha8([32]byte{}).Read(disk)
	clear(disk[5000:90000])
	p := &parcelSite{c, filepath.Join(c.T.TempDir(), "disk.raw"), sha256.Sum256(disk)}
	if err := os.WriteFile(p.file, disk, 0o600); err != nil {
		c.T.Fatal(err)
	}
	return p
}

// up starts the site, and returns its first node.
func (p *parcelSite) up() *harness.Site {
	p.Start(p.Nodes...)
	p.Nodes[0].Must("pool", "create", "vms")
	return p.Nodes[0]
}

func parcels(s *harness.Site, pattern string) []string {
	found, _ := filepath.Glob(filepath.Join(s.Data(), "*", "*", "parcel-"+pattern))
	return found
}

// pausedImport starts an import, and suspends it when data arrive.
func (p *parcelSite) pausedImport(image string) *harness.Process {
	p.T.Helper()
	cmd := exec.Command(harness.Program, "image", "import", p.file, image, "--nats-url", p.Nodes[0].URL(), "--timeout", "60s")
	cmd.Env = append(harness.WithTimeouts(p.T, false), "TMPDIR="+p.T.TempDir())
	command := harness.StartCommand(p.T, "import", filepath.Join(p.T.TempDir(), "log"), cmd)
	p.awaitData()
	command.Pause()
	return command
}

func (p *parcelSite) awaitData() {
	p.T.Helper()
	harness.AwaitEvery(p.T, time.Millisecond, harness.WaitTimeout, "data arrive", func() error {
		return harness.Unless(len(parcels(p.Nodes[0], "*.part/layers/1.img")) > 0, "no parcel has any")
	})
}

func (p *parcelSite) finish(command *harness.Process) {
	p.T.Helper()
	if command.Resume(); command.ExitCode(p.T) != 0 {
		p.T.Fatal(command.LastWords())
	}
}

// demandWhole checks an image at all nodes, that no parcel is left, and whether data have gone through the journal.
func (p *parcelSite) demandWhole(image string, journaled bool) {
	p.T.Helper()
	dir := filepath.Dir(image)
	p.AwaitWhole(dir)
	for _, n := range p.Nodes {
		p.demandAt(n, image)
	}
	p.awaitNoParcels()
	demandJournaled(p.Nodes[0], dir, journaled)
}

// demandJournaled checks whether a directory's data have gone through its journal, where 32 MiB take over 100 entries.
func demandJournaled(s *harness.Site, dir string, want bool) {
	s.T.Helper()
	if n := harness.Query[struct{ Entries int }](s, "journal", "status", dir).Entries; n > 60 != want {
		s.T.Errorf("the journal of %s has had %d entries", dir, n)
	}
}

func (p *parcelSite) awaitNoParcels() {
	p.T.Helper()
	for _, n := range p.Nodes {
		harness.Await(p.T, harness.WaitTimeout, "no parcel is left", func() error { return harness.Unless(len(parcels(n, "*")) == 0, "%q", parcels(n, "*")) })
	}
}

func (p *parcelSite) demandAt(s *harness.Site, image string) {
	p.T.Helper()
	if s.Digest(image) != p.sum {
		p.T.Errorf("%s has other content at %s", image, s.Node())
	}
}

func TestParcelOutlivesItsNodes(t *testing.T) {
	p := newParcelSite(t)
	s := p.up()
	s.Must("image", "import", p.file, parcelImage)
	owner := p.Owner(parcelImage, p.Nodes...)
	for _, n := range p.Nodes {
		n.Kill()
	}
	p.Start(p.But(owner)...)
	p.demandAt(p.Owner(parcelImage, p.But(owner)...), parcelImage)
	p.Start(owner)
	p.demandWhole(parcelImage, false)
	s.ScrubFinds("vms/new", 0)
	s.Must("image", "import", p.file, "vms/new/second")
	p.demandWhole("vms/new/second", true)
}

func TestParcelLosesANode(t *testing.T) {
	p := newParcelSite(t)
	p.up()
	for _, role := range []string{"owner", "standby"} {
		image := "vms/" + role + "/disk"
		command := p.pausedImport(image)
		victim := p.Owner(image+api.ImportSuffix, p.Nodes...)
		if role == "standby" {
			victim = p.But(victim)[1]
		}
		victim.Kill()
		p.finish(command)
		p.Start(victim)
		p.demandWhole(image, true)
	}
}

func TestParcelBesideOtherCommands(t *testing.T) {
	harness.Need(t, "qemu-img")
	p := newParcelSite(t)
	s := p.up()
	p.pausedImport(parcelImage).Kill()
	s.Refused(3, "not_found", "image", "info", parcelImage)
	s.Must("image", "import", p.file, parcelImage)
	p.demandWhole(parcelImage, false)

	harness.RunTool(t, "", "qemu-img", "convert", "-O", "qcow2", p.file, p.file+".qcow2")
	command := p.pausedImport("vms/two/a")
	s.Must("snap", "create", "vms/two@meanwhile")
	s.Must("image", "import", p.file+".qcow2", "vms/two/b", "--format", "qcow2")
	p.finish(command)
	p.demandWhole("vms/two/a", false)
	p.demandWhole("vms/two/b", false)

	command = p.pausedImport("vms/past/disk")
	s.Must("history", "set", "vms/past", "--keep", "1h")
	p.finish(command)
	p.demandWhole("vms/past/disk", true)
}

// A node's folder is put back from a backup, and the journal still continues it.
func TestCopyWithoutTheParcelIsRebuilt(t *testing.T) {
	p := newParcelSite(t)
	p.up()
	command := p.pausedImport(parcelImage)
	owner := p.Owner(parcelImage+api.ImportSuffix, p.Nodes...)
	folder, earlier := filepath.Dir(parcels(owner, "*")[0]), filepath.Join(t.TempDir(), "copy")
	owner.Pause()
	harness.RunTool(t, "", "cp", "-a", folder, earlier)
	owner.Resume()
	p.finish(command)
	for _, n := range p.Nodes {
		n.Kill()
	}
	harness.RunTool(t, "", "rm", "-r", folder)
	harness.RunTool(t, "", "mv", earlier, folder)
	p.Start(p.Nodes...)
	p.demandAt(p.Owner(parcelImage, p.Nodes...), parcelImage)
	p.demandWhole(parcelImage, false)
}

func TestParcelsOfRestores(t *testing.T) {
	p := newParcelSite(t, harness.NewVault(t).Flag())
	s := p.up()
	s.Must(harness.InVault("init")...)
	s.Must("image", "import", p.file, "vms/a/disk")
	s.CreateImage("vms/a/empty", "1MiB")
	s.Must("image", "import", p.file, "vms/b/disk")
	s.BackUpToVault("vms/a")
	id := s.BackUpToVault("vms/b").ID
	s.Must(harness.RestoreLatest("vms", "all", "--wait")...)
	p.demandWhole("all/a/disk", false)
	p.demandWhole("all/b/disk", false)

	ownerOf := func(dir string) *harness.Site {
		p.awaitData()
		return p.Owner(harness.Query[[]api.Image](s, "image", "list", dir)[0].Name, p.Nodes...)
	}
	s.Must(harness.RestoreLatest("vms/b", "again", "--bandwidth", "4MiB")...)
	victim := ownerOf("again/b")
	victim.Kill()
	p.Start(victim)
	p.AwaitWhole("again/b")
	s.Must(harness.RestoreLatest("vms/b", "again", "--wait")...)
	p.demandWhole("again/b/disk", false)

	s.Must(harness.InVault("restore", id, "all/c", "--bandwidth", "8MiB")...)
	victim = p.But(ownerOf("all/c"))[1]
	victim.Terminate()
	p.Start(victim)
	p.Owner("all/c/disk", p.Nodes...)
	p.demandWhole("all/c/disk", true)
}

func TestParcelInAMirroredPool(t *testing.T) {
	p := newParcelSite(t)
	east, west := p.up(), harness.NewSite(t, "west")
	west.Binary = harness.PreviousProgram(t)
	west.Start()
	harness.Peers(t, "vms", east, west)
	command := p.pausedImport(parcelImage)
	west.Must("mirror", "add", "vms/new")
	harness.Await(t, harness.WaitTimeout, "west is told to wait", func() error {
		r := west.Run("mirror", "status", "vms/new")
		return harness.Unless(harness.Contains(r.Stdout, "being imported"), "%v", r)
	})
	p.finish(command)
	harness.AwaitLevel(t, east, west, "vms/new")
	p.demandAt(west, parcelImage)
	p.demandWhole(parcelImage, false)

	east.Must("dir", "create", "vms/followed")
	west.Must("mirror", "add", "vms/followed")
	harness.AwaitLevel(t, east, west, "vms/followed")
	east.Must("image", "import", p.file, "vms/followed/disk")
	harness.AwaitLevel(t, east, west, "vms/followed")
	p.demandAt(west, "vms/followed/disk")
	p.demandWhole("vms/followed/disk", true)
}

// Each service has a key of its own there.
func TestParcelsOnExternalNATS(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	all, p, v := harness.InstallCluster(t, "east"), withDisk(&harness.Cluster{T: t}, 32<<20), harness.NewVault(t)
	all.StartNATS()
	for _, i := range all {
		i.Settings["TIDEMARK_JOURNAL_FLAGS"] += " " + v.Flag()
		i.StartServices()
		p.Nodes = append(p.Nodes, i.Site)
	}
	s := p.Nodes[2]
	s.CreateImage("other/a/disk", "1MiB")
	p.KeepThrice("other/a") // all nodes have joined
	s.Must("pool", "create", "vms")
	s.Must("image", "import", p.file, parcelImage)
	s.Must(harness.InVault("init")...)
	s.Must(harness.InVault("restore", s.BackUpToVault("vms/new").ID, "vms/restored", "--wait")...)
	p.demandAt(p.Owner("vms/restored/disk", p.Nodes...), "vms/restored/disk")
	demandJournaled(s, "vms/new", false)
	demandJournaled(s, "vms/restored", false)
}

func TestParcelWithADriversKey(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	harness.RunCommand(t, nil, "access", "key", secret)
	p := newParcelSite(t, "--auth", "--cluster-secret-file", secret)
	for _, n := range p.Nodes {
		n.Creds = filepath.Join(n.Data(), "operator.nk")
	}
	s := p.up()
	driver := s.Invite(t, "driver").Commands
	driver.Must("image", "import", p.file, parcelImage)
	p.demandWhole(parcelImage, false)
}

func TestParcelOnFullDisks(t *testing.T) {
	p := newParcelSite(t)
	for _, n := range p.Nodes {
		n.OnDisk("256")
	}
	s, large := p.up(), withDisk(p.Cluster, 256<<20)
	if r := s.Run("image", "import", large.file, "vms/large/disk"); r.Code == 0 || !harness.Contains(r.Stderr, "free") {
		t.Fatal(r)
	}
	p.awaitNoParcels()
	if left := harness.Query[[]any](s, "image", "list", "vms/large"); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
	for _, n := range p.Nodes {
		harness.Await(t, harness.WaitTimeout, "the image's files are deleted", func() error {
			left, err := filepath.Glob(filepath.Join(n.Data(), "replicas", "*", "layers", "*"))
			return harness.Unless(len(left) == 0, "%q, %v", left, err)
		})
	}
	s.Must("image", "import", p.file, parcelImage)
	p.demandWhole(parcelImage, false)
}

// TestFillNumbers times whole commands that fill 512 MiB with three masters. It runs only when TIDEMARK_NUMBERS says how
// many rounds:
//
//	TIDEMARK_NUMBERS=3 go test -tags medium -run TestFillNumbers -v ./e2e/cluster
func TestFillNumbers(t *testing.T) {
	const mebibytes = 512
	rounds := harness.NumbersRounds(t)
	sitetest.ProductionTimeouts(t)
	p := withDisk(harness.NewCluster(t, "east", harness.NewVault(t).Flag()), mebibytes<<20)
	s := p.up()
	s.Must(harness.InVault("init")...)
	s.Must("image", "import", p.file, parcelImage)
	id := s.BackUpToVault("vms/new").ID
	rate := func(args ...string) float64 {
		syscall.Sync()
		began := time.Now()
		s.Must(args...)
		return mebibytes / time.Since(began).Seconds()
	}
	var imports, restores []float64
	for round := range rounds {
		a, b := fmt.Sprint("vms/a", round), fmt.Sprint("vms/b", round)
		imports = append(imports, rate("image", "import", p.file, a+"/disk"))
		s.Must("image", "remove", a+"/disk")
		restores = append(restores, rate(harness.InVault("restore", id, b, "--wait")...))
		s.Must("image", "remove", b+"/disk")
	}
	slices.Sort(imports)
	slices.Sort(restores)
	t.Logf("MiB/s into a new directory: import %.0f, restore %.0f", imports, restores)
	t.Logf("MiB/s through the journal: import %.0f", rate("image", "import", p.file, "vms/new/second"))
}
