//go:build medium || long

package backup_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/versitygw"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
)

const bucketDelay = 30 * time.Millisecond

// distantBucket is a proxy in front of versitygw that delays, cuts and counts requests.
type distantBucket struct {
	file                 string // describes the repository by way of the proxy
	direct               string // the URL of versitygw
	cut                  atomic.Bool
	reads, writes, drops atomic.Int64
}

// newDistantBucket returns a vault that sites reach directly, and the proxy to it.
func newDistantBucket(t *testing.T) (harness.Vault, *distantBucket) {
	if !versitygw.Available() {
		t.Skip("SKIPPED: it needs versitygw: run .ci/run s3")
	}
	v, b := harness.NewVault(t), &distantBucket{file: filepath.Join(t.TempDir(), "distant.yaml")}
	target, err := url.Parse(versitygw.Start(t, "tester", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	b.direct = target.String()
	pass := httputil.NewSingleHostReverseProxy(target)
	pass.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch wait.Sleep(r.Context(), bucketDelay); {
		case r.Method != http.MethodGet:
			b.writes.Add(1)
		case b.cut.Load():
			b.drops.Add(1)
			panic(http.ErrAbortHandler)
		default:
			b.reads.Add(1)
		}
		pass.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	for file, endpoint := range map[string]string{v.File: target.String(), b.file: proxy.URL} {
		text := "url: s3://backups/far\nendpoint: " + endpoint + "\naccess_key: tester\nsecret_key: secret\npassword: open sesame\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return v, b
}

func awaitLogged(s *harness.Site, text string) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, s.Name+" logs "+text, func() error {
		return harness.Unless(harness.Contains(harness.TextOf(s.Process.Log), text), "%s", s.LastWords())
	})
}

func TestBucketIsServedThroughAnOutage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const disk, latest = "vms/db/disk", "vms/db/disk@latest"
	v, bucket := newDistantBucket(t)
	random, east, scratch := seeded.Rand(t), harness.StartSite(t, "east", v.Flag()), t.TempDir()
	east.Must(harness.InVault("init")...)
	east.CreateImage(disk, "12MiB")
	east.CreateImage("vms/db/huge", "8TiB")
	want := east.WriteNoise(random, disk, 0, 12<<20)
	east.WriteNoise(random, "vms/db/huge", 7<<40, 4096)
	first := east.BackUpToVault("vms/db")

	server := harness.ServeBackups(t, bucket.file, "--scratch", scratch)
	conn := server.Dial(latest)
	defer harness.HangUp(conn)
	harness.HangUp(server.Dial("vms/db/huge@latest"))
	if n := bucket.reads.Load(); n > 7 { // one of them lists the segments, to find lost bases
		t.Errorf("starting and opening took %d requests", n)
	}
	bucket.cut.Store(true)
	got, read := make([]byte, 4096), make(chan error, 1)
	go func() { read <- conn.ReadAt(t.Context(), got, 8<<20) }()
	awaitLogged(server, "reads wait for the repository") // the storage's own retries have ended
	copy(want[512:], server.WriteNoise(random, latest, 512, 3<<20))
	bucket.cut.Store(false)
	if err := <-read; err != nil || !bytes.Equal(got, want[8<<20:][:4096]) || bucket.drops.Load() == 0 {
		t.Fatalf("the read that has waited: %v", err)
	}
	if err := conn.WriteAt(t.Context(), want[:1000], 9<<20, false); err != nil {
		t.Fatal(err)
	}
	copy(want[9<<20:], want[:1000])
	awaitLogged(server, "no longer needs the repository")
	server.Kill()

	east.WriteNoise(random, disk, 0, 12<<20)
	second := east.BackUpToVault("vms/db")
	east.Must(harness.InVault("remove", first.ID)...)
	server = harness.ServeBackups(t, bucket.file, "--scratch", scratch)
	if !bytes.Equal(server.ReadAll(latest), want) {
		t.Error("after a kill, a newer backup and a prune, the disk differs")
	}
	if _, err := nbdclient.Dial(t.Context(), "unix", server.Socket, disk+"@"+second.ID); err == nil || !harness.Contains(err.Error(), first.ID) {
		t.Errorf("another moment: %v", err)
	}
	if code := server.Stop(t); code != 0 || bucket.writes.Load() > 0 {
		t.Errorf("exit code %d, after %d writes to the bucket", code, bucket.writes.Load())
	}
}

func TestServedBackupsEqualTheirImagesOrFail(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "qemu-img")
	const disk = "vms/db/disk"
	v, random := harness.NewVault(t), seeded.Rand(t)
	east := harness.StartSite(t, "east", v.Flag())
	east.Must(harness.InVault("init", "--chunk-size", "64KiB")...)
	east.CreateImage(disk, "4194816")
	east.WriteNoise(random, disk, 4<<20, 512)
	first, old, shortChunk := east.BackUpToVault("vms/db"), east.ReadAll(disk), v.Chunks()[0]
	east.WriteNoise(random, disk, 100, 1<<20)
	east.BackUpToVault("vms/db")

	server := harness.ServeBackups(t, v.File)
	harness.RunTool(t, "", "qemu-img", "compare", "-f", "raw", "-F", "raw", east.URI(disk), server.URI(disk+"@latest"))
	for _, moment := range []string{first.ID, first.Time.Time().Format(time.RFC3339Nano)} {
		if !bytes.Equal(server.ReadAll(disk+"@"+moment), old) {
			t.Errorf("@%s differs", moment)
		}
	}
	for _, wrong := range []string{disk, disk + "@monday", disk + "@2001-01-01T00:00:00Z", "vms/db/none@latest", "vms/web/disk@" + first.ID} {
		if _, err := nbdclient.Dial(t.Context(), "unix", server.Socket, wrong); err == nil {
			t.Errorf("%s is served", wrong)
		}
	}
	east.Kill()
	if err := os.Truncate(shortChunk, 100); err != nil {
		t.Fatal(err)
	}
	files := harness.RunTool(t, v.Folder, "find")
	conn := harness.ServeBackups(t, v.File).Dial(disk + "@latest")
	defer harness.HangUp(conn)
	if err := conn.ReadAt(t.Context(), make([]byte, 512), 4<<20); !errors.Is(err, wire.EIO) || !conn.ReadOnly() || harness.RunTool(t, v.Folder, "find") != files {
		t.Errorf("a damaged chunk gives %v, or is recorded", err)
	}
}

// TestOneFileComesBackFromABackup follows docs/guides/open-a-backup.md.
func TestOneFileComesBackFromABackup(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "nbdinfo", "nbdfuse", "fusermount3", "partx", "debugfs", "mkfs.ext4")
	if _, err := os.Stat("/dev/fuse"); err != nil {
		tier.Missing(t, "nbdfuse needs /dev/fuse")
	}
	v, dir := harness.NewVault(t), harness.ShortDir(t)
	table := make([]byte, 512)
	table[450], table[510], table[511] = 0x83, 0x55, 0xaa
	binary.LittleEndian.PutUint64(table[454:], 2048|16384<<32) // its start and its sectors
	description := "url = 'file://" + v.Folder + "'\r\npassword = 'open sesame'\r\n"
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "raw"), table, 0o600), os.WriteFile(filepath.Join(dir, "offsite.toml"), []byte(description), 0o600)); err != nil {
		t.Fatal(err)
	}
	harness.RunTool(t, dir, "sh", "-ec", "mkdir -p root/etc; seq 100000 >root/etc/app.conf; truncate -s 9M raw")
	harness.RunTool(t, dir, "mkfs.ext4", "-qF", "-d", "root", "-E", "offset=1048576", "raw", "8M")
	east := harness.StartSite(t, "east", v.Flag())
	east.Must(harness.InVault("init")...)
	east.EnsurePool("vms")
	east.Must("image", "import", filepath.Join(dir, "raw"), "vms/db/disk0")
	east.BackUpToVault("vms/db")
	east.Kill()

	shell := harness.StartReaderShell(t, dir, east.URL(), "XDG_CONFIG_HOME="+dir)
	defer func() { _, _ = harness.TryTool(t, dir, "fusermount3", "-uz", "old") }() // if a step has failed
	for _, step := range harness.PageSteps(harness.PageBefore(t, "guides/open-a-backup.md", "## If the disk has LVM")) {
		shell.Follow(step)
	}
	harness.SameFile(t, filepath.Join(dir, "app.conf"), filepath.Join(dir, "root/etc/app.conf"))
}
