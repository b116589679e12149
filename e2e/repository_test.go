package e2e_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/proto/api"
)

// vault is a backup repository in a folder. Sites know it by that name.
type vault struct {
	t            *testing.T
	folder, file string
}

func newVault(t *testing.T) vault {
	v := vault{t, filepath.Join(t.TempDir(), "my backups"), filepath.Join(t.TempDir(), "vault.yaml")}
	v.configure("password: open sesame")
	return v
}

func (v vault) configure(lines string) {
	if err := os.WriteFile(v.file, []byte("url: file://"+v.folder+"\n"+lines+"\n"), 0o600); err != nil {
		v.t.Fatal(err)
	}
}

func (v vault) flag() string { return "--backup-repo=vault=" + v.file }

// addTo puts the repository's file where a running site finds it.
func (v vault) addTo(s *site) {
	folder := query[[]api.ReposLoaded](s, "backup", "reload")[0].Folder
	if err := os.Mkdir(folder, 0o700); err != nil {
		v.t.Fatal(err)
	}
	if err := os.Symlink(v.file, filepath.Join(folder, "vault.yaml")); err != nil {
		v.t.Fatal(err)
	}
}

func (v vault) chunks() []string {
	all, _ := filepath.Glob(filepath.Join(v.folder, "chunks", "*", "*")) // the pattern is valid
	return all
}

// inVault returns the arguments of a backup command.
func inVault(args ...string) []string {
	return slices.Concat([]string{"backup"}, args, []string{"--repo", "vault"})
}

func (s *site) backUpToVault(dir string) api.Backup {
	s.t.Helper()
	return query[api.Backup](s, inVault("create", dir, "--wait")...)
}

// leapDay makes a schedule so rare that only commands run it.
const leapDay = "--cron=0 0 29 2 *"

// awaitBackupsOf waits until the vault has backups of exactly these snapshots, and returns them.
func (s *site) awaitBackupsOf(t *testing.T, snapshots ...string) (all []api.Backup) {
	t.Helper()
	await(t, waitTimeout, "the backups are made and removed", func() (err error) {
		all, err = try[[]api.Backup](s, inVault("list")...)
		return unless(slices.EqualFunc(all, snapshots, func(b api.Backup, name string) bool { return b.Snapshot == name }), "%+v, %v; want %q", all, err, snapshots)
	})
	return all
}

// writeNoise writes data that cannot be compressed, and returns them.
func (s *site) writeNoise(random *rand.Rand, image string, offset, length int) []byte {
	s.t.Helper()
	p := make([]byte, length)
	for i := range p {
		p[i] = byte(random.Uint32())
	}
	conn := s.dial(image)
	if err := conn.WriteAt(s.t.Context(), p, uint64(offset), true); err != nil {
		s.t.Fatal(err)
	}
	if err := conn.Close(s.t.Context()); err != nil {
		s.t.Fatal(err)
	}
	return p
}

func (s *site) readAll(image string) (all []byte) {
	s.contents(image, func(_ uint64, p []byte) { all = append(all, p...) })
	return all
}

func (s *site) imageNames(dir string) (names []string) {
	for _, image := range query[[]api.Image](s, "image", "list", dir) {
		names = append(names, image.Image)
	}
	return names
}

// killDuring kills and restarts a site once the job of a directory has made progress.
func (s *site) killDuring(dir string, bytes uint64) {
	s.t.Helper()
	await(s.t, waitTimeout, "the job makes progress", func() error {
		job := query[api.Job](s, "job", "info", dir)
		return unless(job.Cur >= bytes || job.Ending != "", "%+v", job)
	})
	s.kill()
	s.start()
}

func TestEmptySiteRestoresABackup(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	v, random := newVault(t), seeded.Rand(t)
	east := startSite(t, "east", v.flag())
	east.must(inVault("init", "--chunk-size", "64KiB")...)
	east.createImage("vms/db/disk0", "4194816") // its last chunk is short
	east.createImage("vms/db/huge", "8TiB")
	east.must("image", "link", "vms/db/disk0", "boot")
	east.must("image", "meta", "set", "vms/db/disk0", "owner", "Zoë & Co")
	east.writeNoise(random, "vms/db/disk0", 2<<20, 2<<20+512)
	far := east.writeNoise(random, "vms/db/huge", 7<<40, 4096)

	// After a kill, the next backup uploads only the rest.
	east.must(inVault("create", "vms/db", "--bandwidth", "128KiB")...)
	east.killDuring("vms/db", 128<<10)
	uploaded := v.chunks()
	if job := query[api.Job](east, "job", "info", "vms/db"); job.Ending != "failed" || len(query[[]api.Backup](east, inVault("list")...)) > 0 {
		t.Fatalf("after the kill: %+v", job)
	}
	first := east.backUpToVault("vms/db")
	if all := v.chunks(); len(all) != 34 || len(uploaded) < 2 || first.StoredBytes > uint64(35-len(uploaded))*64<<10 {
		t.Errorf("%d chunks, of which %d from before the kill: %+v", len(all), len(uploaded), first)
	}
	monday := east.readAll("vms/db/disk0")
	east.writeNoise(random, "vms/db/disk0", 3<<20, 100)
	second := east.backUpToVault("vms/db")
	if snapshots := query[[]api.Snapshot](east, "snap", "list", "vms/db/disk0"); second.ReadBytes != 64<<10 || len(snapshots) != 1 {
		t.Errorf("%+v; snapshots: %+v", second, snapshots)
	}
	if failures := east.lifecycle("backup_failed"); len(failures) != 1 || !contains(failures[0], "interrupted") {
		t.Errorf("events: %q", failures)
	}
	tuesday := east.readAll("vms/db/disk0")

	// Damage is found, and the next backup repairs it.
	if err := os.Truncate(uploaded[0], 1000); err != nil {
		t.Fatal(err)
	}
	if r := east.run(inVault("verify")...); r.code != 1 || !contains(r.stdout, first.ID+" is damaged") {
		t.Errorf("%s", r)
	}
	if r := east.run(inVault("restore", first.ID, "vms/broken", "--wait")...); r.code != 1 || len(east.imageNames("vms/broken")) > 0 {
		t.Errorf("%s; images: %v", r, east.imageNames("vms/broken"))
	}
	third := east.backUpToVault("vms/db")
	east.must(inVault("verify")...)
	if len(east.lifecycle("backup_damaged")) != 1 || third.ReadBytes != 64<<10 {
		t.Errorf("%q; %+v", east.lifecycle("backup_damaged"), third)
	}
	v.configure("old_password: open sesame\npassword: another")
	east.must(inVault("password")...)
	v.configure("password: open sesame")
	east.refused(5, "denied", inVault("list")...)
	v.configure("password: another")
	east.kill()

	// A restore that is killed leaves no image under its name.
	west := startSite(t, "west", v.flag())
	if all := query[[]api.Backup](west, inVault("list", "--all")...); len(all) != 3 || all[0].ID != first.ID || all[1].Position != second.Position {
		t.Fatalf("%+v", all)
	}
	west.must(inVault("restore", first.ID, "new/db", "--bandwidth", "128KiB")...)
	west.killDuring("new/db", 64<<10)
	if names := west.imageNames("new/db"); len(names) != 2 || !contains(names[0], ".restoring-") || !contains(names[1], ".restoring-") {
		t.Errorf("after the kill: %v", names)
	}
	west.must(inVault("restore", first.ID, "new/db", "--wait")...)
	west.refused(4, "exists", inVault("restore", first.ID, "new/db", "--wait")...)
	west.must(inVault("remove", first.ID, third.ID)...)
	west.must(inVault("restore", second.ID, "new/one", "--image", "boot", "--wait")...)
	if !bytes.Equal(west.readAll("new/db/boot"), monday) || !bytes.Equal(west.readAll("new/one/disk0"), tuesday) {
		t.Error("a restored image differs")
	}
	conn, got := west.dial("new/db/huge"), make([]byte, len(far))
	defer hangUp(conn)
	if err := conn.ReadAt(t.Context(), got, 7<<40); err != nil || !bytes.Equal(got, far) || query[api.Image](west, "image", "info", "new/db/huge").UsedBytes > 4096 {
		t.Errorf("the sparse image differs, or takes more space: %v", err)
	}
	if owner := west.must("image", "meta", "get", "new/db/disk0", "owner"); owner != "Zoë & Co\n" || !slices.Equal(west.imageNames("new/one"), []string{"disk0"}) {
		t.Errorf("%q, %v", owner, west.imageNames("new/one"))
	}
}

// TestNextOwnerBacksUp kills the owner during a backup, in a cluster that requires keys.
func TestNextOwnerBacksUp(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	v, secret := newVault(t), filepath.Join(t.TempDir(), "secret")
	runCommand(t, nil, "access", "key", secret)
	c := newCluster(t, "east", "--auth", "--cluster-secret-file", secret, v.flag())
	for _, n := range c.nodes {
		n.creds = filepath.Join(n.data(), "operator.nk")
	}
	c.startWithImage()
	first := c.owner(clusterImage, c.nodes...)
	first.put(clusterImage, 0, incompressible(64<<10))
	c.awaitWhole(clusterDirectory)
	first.must(inVault("init", "--chunk-size", "64KiB")...)
	first.must(inVault("create", clusterDirectory, "--bandwidth", "1")...)
	first.kill()

	next := c.owner(clusterImage, c.but(first)...)
	await(t, waitTimeout, "the next owner makes a backup", func() error {
		_, err := try[api.Backup](next, inVault("create", clusterDirectory, "--wait")...)
		return err
	})
	all := query[[]api.Backup](next, inVault("list", "--all")...)
	if len(all) == 0 || slices.ContainsFunc(all, func(b api.Backup) bool { return b.State != "complete" || b.Bytes != 64<<10 }) {
		t.Errorf("%+v", all)
	}
	if snapshots := query[[]api.Snapshot](next, "snap", "list", clusterImage); len(snapshots) != 1 {
		t.Errorf("%+v", snapshots)
	}
	next.must(inVault("verify")...)
}

// TestRestoreWithoutTidemark runs the commands of docs/reference/backups.md.
func TestRestoreWithoutTidemark(t *testing.T) {
	sitetest.Medium(t)
	need(t, "age", "zstd", "jq", "script")
	t.Parallel()
	v, random := newVault(t), seeded.Rand(t)
	s := startSite(t, "east", v.flag())
	s.must(inVault("init")...)
	s.createImage("vms/db/other", "1MiB")
	s.createImage("vms/db/disk0", "9MiB")
	s.writeNoise(random, "vms/db/disk0", 1<<20+5, 1<<20)
	s.writeNoise(random, "vms/db/disk0", 6<<20, 5000)
	b := s.backUpToVault("vms/db")

	page, err := os.ReadFile("../docs/reference/backups.md")
	if err != nil {
		t.Fatal(err)
	}
	block := func(begins string) string {
		return regexp.MustCompile("(?s)```sh\n(" + begins + ".*?)```").FindStringSubmatch(string(page))[1]
	}
	dir := t.TempDir()
	for name, text := range map[string]string{"restore.sh": block("# restore.sh"), "key.sh": block("age -d"), "back.sh": block("mkdir -p"), "run.sh": block("bash restore.sh")} {
		text = strings.NewReplacer("/srv/backups", "'"+v.folder+"'", "20260301T020000Z-6c1f93d2a07be415", b.ID).Replace(text)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	runTool(t, dir, "sh", "-c", "echo open sesame | script -qec 'sh key.sh' /dev/null && sh run.sh") // age wants a terminal
	if got, err := os.ReadFile(filepath.Join(dir, "disk0.raw")); err != nil || !bytes.Equal(got, s.readAll("vms/db/disk0")) {
		t.Errorf("the file differs from the image: %v", err)
	}

	t.Run("the saved key brings the repository back", func(t *testing.T) {
		sitetest.Long(t)
		if err := os.RemoveAll(filepath.Join(v.folder, "keys")); err != nil {
			t.Fatal(err)
		}
		if r := s.run(inVault("list")...); r.code != 3 || contains(r.stderr, "backup init") {
			t.Errorf("without the key: %s", r)
		}
		runTool(t, dir, "sh", "-c", "printf 'open sesame\\nopen sesame\\n' | script -qec 'sh back.sh' /dev/null")
		if r := s.run(inVault("verify")...); r.code != 0 {
			t.Errorf("%s", r)
		}
	})
}

func TestBucketThatHangsDelaysNothing(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	reached, arrived := context.WithCancel(t.Context())
	defer arrived()
	bucket := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		arrived()
		<-r.Context().Done()
	}))
	t.Cleanup(bucket.Close)
	file := filepath.Join(t.TempDir(), "vault.toml")
	text := fmt.Sprintf("url = 's3://backups/east'\nendpoint = '%s'\naccess_key = 'a'\nsecret_key = 'b'\npassword = 'c'\n", bucket.URL)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	s := startSite(t, "east", "--backup-repo", "vault="+file)
	s.createImage("vms/db/disk0", "4MiB")
	s.must(inVault("create", "vms/db")...)
	<-reached.Done()
	s.writeNoise(seeded.Rand(t), "vms/db/disk0", 0, 1<<20)
	s.must("snap", "create", "vms/db@meanwhile")
	s.must("image", "resize", "vms/db/disk0", "--size", "8MiB")
	if job := query[api.Job](s, "job", "info", "vms/db"); job.Ending != "" && !contains(job.Error, "has not answered") {
		t.Errorf("%+v", job)
	}
	s.terminate()
}
