//go:build medium || long

package backup_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// killDuring kills and restarts a site once the job of a directory has made progress.
func killDuring(s *harness.Site, dir string, bytes uint64) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, "the job makes progress", func() error {
		job := harness.Query[api.Job](s, "job", "info", dir)
		return harness.Unless(job.Cur >= bytes || job.Ending != "", "%+v", job)
	})
	s.Kill()
	s.Start()
}

func TestEmptySiteRestoresABackup(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v, random := harness.NewVault(t), seeded.Rand(t)
	east := harness.StartSite(t, "east", v.Flag())
	east.Must(harness.InVault("init", "--chunk-size", "64KiB")...)
	east.CreateImage("vms/db/disk0", "4194816") // its last chunk is short
	east.CreateImage("vms/db/huge", "8TiB")
	east.Must("image", "link", "vms/db/disk0", "boot")
	east.Must("image", "meta", "set", "vms/db/disk0", "owner", "Zoë & Co")
	east.WriteNoise(random, "vms/db/disk0", 2<<20, 2<<20+512)
	far := east.WriteNoise(random, "vms/db/huge", 7<<40, 4096)

	// After a kill, the next backup uploads only the rest.
	east.Must(harness.InVault("create", "vms/db", "--bandwidth", "128KiB")...)
	killDuring(east, "vms/db", 128<<10)
	uploaded := v.Chunks()
	if job := harness.Query[api.Job](east, "job", "info", "vms/db"); job.Ending != "failed" || len(harness.Query[[]api.Backup](east, harness.InVault("list")...)) > 0 {
		t.Fatalf("after the kill: %+v", job)
	}
	first := east.BackUpToVault("vms/db")
	if all := v.Chunks(); len(all) != 34 || len(uploaded) < 2 || first.StoredBytes > uint64(35-len(uploaded))*64<<10 {
		t.Errorf("%d chunks, of which %d from before the kill: %+v", len(all), len(uploaded), first)
	}
	monday := east.ReadAll("vms/db/disk0")
	east.WriteNoise(random, "vms/db/disk0", 3<<20, 100)
	second := east.BackUpToVault("vms/db")
	if snapshots := harness.Query[[]api.Snapshot](east, "snap", "list", "vms/db/disk0"); second.ReadBytes != 64<<10 || len(snapshots) != 1 {
		t.Errorf("%+v; snapshots: %+v", second, snapshots)
	}
	if failures := east.Lifecycle("backup_failed"); len(failures) != 1 || !harness.Contains(failures[0], "interrupted") {
		t.Errorf("events: %q", failures)
	}
	tuesday := east.ReadAll("vms/db/disk0")

	// Damage is found, and the next backup repairs it.
	if err := os.Truncate(uploaded[0], 1000); err != nil {
		t.Fatal(err)
	}
	if r := east.Run(harness.InVault("verify")...); r.Code != 1 || !harness.Contains(r.Stdout, first.ID+" is damaged") {
		t.Errorf("%s", r)
	}
	if r := east.Run(harness.InVault("restore", first.ID, "vms/broken", "--wait")...); r.Code != 1 || len(east.ImageNames("vms/broken")) > 0 {
		t.Errorf("%s; images: %v", r, east.ImageNames("vms/broken"))
	}
	third := east.BackUpToVault("vms/db")
	east.Must(harness.InVault("verify")...)
	if len(east.Lifecycle("backup_damaged")) != 1 || third.ReadBytes != 64<<10 {
		t.Errorf("%q; %+v", east.Lifecycle("backup_damaged"), third)
	}
	v.Configure("old_password: open sesame\npassword: another")
	east.Must(harness.InVault("password")...)
	v.Configure("password: open sesame")
	east.Refused(5, "denied", harness.InVault("list")...)
	v.Configure("password: another")
	east.Kill()

	// A restore that is killed leaves no image under its name.
	west := harness.StartSite(t, "west", v.Flag())
	if all := harness.Query[[]api.Backup](west, harness.InVault("list", "--all")...); len(all) != 3 || all[0].ID != first.ID || all[1].Position != second.Position {
		t.Fatalf("%+v", all)
	}
	west.Must(harness.InVault("restore", first.ID, "new/db", "--bandwidth", "128KiB")...)
	killDuring(west, "new/db", 64<<10)
	if names := west.ImageNames("new/db"); len(names) != 2 || !harness.Contains(names[0], ".restoring-") || !harness.Contains(names[1], ".restoring-") {
		t.Errorf("after the kill: %v", names)
	}
	west.Must(harness.InVault("restore", first.ID, "new/db", "--wait")...)
	west.Refused(4, "exists", harness.InVault("restore", first.ID, "new/db", "--wait")...)
	west.Must(harness.InVault("remove", first.ID, third.ID)...)
	west.Must(harness.InVault("restore", second.ID, "new/one", "--image", "boot", "--wait")...)
	if !bytes.Equal(west.ReadAll("new/db/boot"), monday) || !bytes.Equal(west.ReadAll("new/one/disk0"), tuesday) {
		t.Error("a restored image differs")
	}
	conn, got := west.Dial("new/db/huge"), make([]byte, len(far))
	defer harness.HangUp(conn)
	if err := conn.ReadAt(t.Context(), got, 7<<40); err != nil || !bytes.Equal(got, far) || harness.Query[api.Image](west, "image", "info", "new/db/huge").UsedBytes > 4096 {
		t.Errorf("the sparse image differs, or takes more space: %v", err)
	}
	if owner := west.Must("image", "meta", "get", "new/db/disk0", "owner"); owner != "Zoë & Co\n" || !slices.Equal(west.ImageNames("new/one"), []string{"disk0"}) {
		t.Errorf("%q, %v", owner, west.ImageNames("new/one"))
	}
}

// TestRestoreWithoutTidemark runs the commands of docs/reference/backups.md.
func TestRestoreWithoutTidemark(t *testing.T) {
	tier.Medium(t)
	harness.Need(t, "age", "zstd", "jq", "script")
	t.Parallel()
	v, random := harness.NewVault(t), seeded.Rand(t)
	s := harness.StartSite(t, "east", v.Flag())
	s.Must(harness.InVault("init")...)
	s.CreateImage("vms/db/other", "1MiB")
	s.CreateImage("vms/db/disk0", "9MiB")
	s.WriteNoise(random, "vms/db/disk0", 1<<20+5, 1<<20)
	s.WriteNoise(random, "vms/db/disk0", 6<<20, 5000)
	b := s.BackUpToVault("vms/db")

	page, err := os.ReadFile("../../docs/reference/backups.md")
	if err != nil {
		t.Fatal(err)
	}
	block := func(begins string) string {
		return regexp.MustCompile("(?s)```sh\n(" + begins + ".*?)```").FindStringSubmatch(string(page))[1]
	}
	dir := t.TempDir()
	for name, text := range map[string]string{"restore.sh": block("# restore.sh"), "key.sh": block("age -d"), "back.sh": block("mkdir -p"), "run.sh": block("bash restore.sh")} {
		text = strings.NewReplacer("/srv/backups", "'"+v.Folder+"'", "20260301T020000Z-6c1f93d2a07be415", b.ID).Replace(text)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	harness.RunTool(t, dir, "sh", "-c", "echo open sesame | script -qec 'sh key.sh' /dev/null && sh run.sh") // age wants a terminal
	if got, err := os.ReadFile(filepath.Join(dir, "disk0.raw")); err != nil || !bytes.Equal(got, s.ReadAll("vms/db/disk0")) {
		t.Errorf("the file differs from the image: %v", err)
	}

	t.Run("the saved key brings the repository back", func(t *testing.T) {
		tier.Long(t)
		if err := os.RemoveAll(filepath.Join(v.Folder, "keys")); err != nil {
			t.Fatal(err)
		}
		if r := s.Run(harness.InVault("list")...); r.Code != 3 || harness.Contains(r.Stderr, "backup init") {
			t.Errorf("without the key: %s", r)
		}
		harness.RunTool(t, dir, "sh", "-c", "printf 'open sesame\\nopen sesame\\n' | script -qec 'sh back.sh' /dev/null")
		if r := s.Run(harness.InVault("verify")...); r.Code != 0 {
			t.Errorf("%s", r)
		}
	})
}

func TestBucketThatHangsDelaysNothing(t *testing.T) {
	tier.Medium(t)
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
	s := harness.StartSite(t, "east", "--backup-repo", "vault="+file)
	s.CreateImage("vms/db/disk0", "4MiB")
	s.Must(harness.InVault("create", "vms/db")...)
	<-reached.Done()
	s.WriteNoise(seeded.Rand(t), "vms/db/disk0", 0, 1<<20)
	s.Must("snap", "create", "vms/db@meanwhile")
	s.Must("image", "resize", "vms/db/disk0", "--size", "8MiB")
	if job := harness.Query[api.Job](s, "job", "info", "vms/db"); job.Ending != "" && !harness.Contains(job.Error.String(), "has not answered") {
		t.Errorf("%+v", job)
	}
	s.Terminate()
}
