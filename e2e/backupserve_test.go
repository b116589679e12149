package e2e_test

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

	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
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
func newDistantBucket(t *testing.T) (vault, *distantBucket) {
	if !versitygw.Available() {
		t.Skip("SKIPPED: it needs versitygw: run .ci/run s3")
	}
	v, b := newVault(t), &distantBucket{file: filepath.Join(t.TempDir(), "distant.yaml")}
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
	for file, endpoint := range map[string]string{v.file: target.String(), b.file: proxy.URL} {
		text := "url: s3://backups/far\nendpoint: " + endpoint + "\naccess_key: tester\nsecret_key: secret\npassword: open sesame\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return v, b
}

// serveBackups starts `backup serve`. Of the result, only the process and the exports can be used.
func serveBackups(t *testing.T, file string, flags ...string) *site {
	dir := shortDir(t)
	s := &site{t: t, name: "backups", socket: filepath.Join(dir, "nbd")}
	s.process = startProcess(t, s.name, filepath.Join(dir, "log"), append([]string{tidemark, "backup", "serve", file, "--nbd", "unix:" + s.socket}, flags...)...)
	s.awaitReady(t)
	return s
}

func (s *site) awaitLogged(text string) {
	s.t.Helper()
	await(s.t, waitTimeout, s.name+" logs "+text, func() error { return unless(contains(textOf(s.process.log), text), "%s", s.lastWords()) })
}

func TestBucketIsServedThroughAnOutage(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const disk, latest = "vms/db/disk", "vms/db/disk@latest"
	v, bucket := newDistantBucket(t)
	random, east, scratch := seeded.Rand(t), startSite(t, "east", v.flag()), t.TempDir()
	east.must(inVault("init")...)
	east.createImage(disk, "12MiB")
	east.createImage("vms/db/huge", "8TiB")
	want := east.writeNoise(random, disk, 0, 12<<20)
	east.writeNoise(random, "vms/db/huge", 7<<40, 4096)
	first := east.backUpToVault("vms/db")

	server := serveBackups(t, bucket.file, "--scratch", scratch)
	conn := server.dial(latest)
	defer hangUp(conn)
	hangUp(server.dial("vms/db/huge@latest"))
	if n := bucket.reads.Load(); n > 7 { // one of them lists the segments, to find lost bases
		t.Errorf("starting and opening took %d requests", n)
	}
	bucket.cut.Store(true)
	got, read := make([]byte, 4096), make(chan error, 1)
	go func() { read <- conn.ReadAt(t.Context(), got, 8<<20) }()
	server.awaitLogged("reads wait for the repository") // the storage's own retries have ended
	copy(want[512:], server.writeNoise(random, latest, 512, 3<<20))
	bucket.cut.Store(false)
	if err := <-read; err != nil || !bytes.Equal(got, want[8<<20:][:4096]) || bucket.drops.Load() == 0 {
		t.Fatalf("the read that has waited: %v", err)
	}
	if err := conn.WriteAt(t.Context(), want[:1000], 9<<20, false); err != nil {
		t.Fatal(err)
	}
	copy(want[9<<20:], want[:1000])
	server.awaitLogged("no longer needs the repository")
	server.kill()

	east.writeNoise(random, disk, 0, 12<<20)
	second := east.backUpToVault("vms/db")
	east.must(inVault("remove", first.ID)...)
	server = serveBackups(t, bucket.file, "--scratch", scratch)
	if !bytes.Equal(server.readAll(latest), want) {
		t.Error("after a kill, a newer backup and a prune, the disk differs")
	}
	if _, err := nbdclient.Dial(t.Context(), "unix", server.socket, disk+"@"+second.ID); err == nil || !contains(err.Error(), first.ID) {
		t.Errorf("another moment: %v", err)
	}
	if code := server.stop(t); code != 0 || bucket.writes.Load() > 0 {
		t.Errorf("exit code %d, after %d writes to the bucket", code, bucket.writes.Load())
	}
}

func TestServedBackupsEqualTheirImagesOrFail(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "qemu-img")
	const disk = "vms/db/disk"
	v, random := newVault(t), seeded.Rand(t)
	east := startSite(t, "east", v.flag())
	east.must(inVault("init", "--chunk-size", "64KiB")...)
	east.createImage(disk, "4194816")
	east.writeNoise(random, disk, 4<<20, 512)
	first, old, shortChunk := east.backUpToVault("vms/db"), east.readAll(disk), v.chunks()[0]
	east.writeNoise(random, disk, 100, 1<<20)
	east.backUpToVault("vms/db")

	server := serveBackups(t, v.file)
	runTool(t, "", "qemu-img", "compare", "-f", "raw", "-F", "raw", east.uri(disk), server.uri(disk+"@latest"))
	for _, moment := range []string{first.ID, first.Time.Time().Format(time.RFC3339Nano)} {
		if !bytes.Equal(server.readAll(disk+"@"+moment), old) {
			t.Errorf("@%s differs", moment)
		}
	}
	for _, wrong := range []string{disk, disk + "@monday", disk + "@2001-01-01T00:00:00Z", "vms/db/none@latest", "vms/web/disk@" + first.ID} {
		if _, err := nbdclient.Dial(t.Context(), "unix", server.socket, wrong); err == nil {
			t.Errorf("%s is served", wrong)
		}
	}
	east.kill()
	if err := os.Truncate(shortChunk, 100); err != nil {
		t.Fatal(err)
	}
	files := runTool(t, v.folder, "find")
	conn := serveBackups(t, v.file).dial(disk + "@latest")
	defer hangUp(conn)
	if err := conn.ReadAt(t.Context(), make([]byte, 512), 4<<20); !errors.Is(err, wire.EIO) || !conn.ReadOnly() || runTool(t, v.folder, "find") != files {
		t.Errorf("a damaged chunk gives %v, or is recorded", err)
	}
}

// TestOneFileComesBackFromABackup follows docs/guides/open-a-backup.md.
func TestOneFileComesBackFromABackup(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "nbdinfo", "nbdfuse", "fusermount3", "partx", "debugfs", "mkfs.ext4")
	if _, err := os.Stat("/dev/fuse"); err != nil {
		sitetest.Missing(t, "nbdfuse needs /dev/fuse")
	}
	v, dir := newVault(t), shortDir(t)
	table := make([]byte, 512)
	table[450], table[510], table[511] = 0x83, 0x55, 0xaa
	binary.LittleEndian.PutUint64(table[454:], 2048|16384<<32) // its start and its sectors
	description := "url = 'file://" + v.folder + "'\r\npassword = 'open sesame'\r\n"
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "raw"), table, 0o600), os.WriteFile(filepath.Join(dir, "offsite.toml"), []byte(description), 0o600)); err != nil {
		t.Fatal(err)
	}
	runTool(t, dir, "sh", "-ec", "mkdir -p root/etc; seq 100000 >root/etc/app.conf; truncate -s 9M raw")
	runTool(t, dir, "mkfs.ext4", "-qF", "-d", "root", "-E", "offset=1048576", "raw", "8M")
	east := startSite(t, "east", v.flag())
	east.must(inVault("init")...)
	east.ensurePool("vms")
	east.must("image", "import", filepath.Join(dir, "raw"), "vms/db/disk0")
	east.backUpToVault("vms/db")
	east.kill()

	shell := startReaderShell(t, dir, east.url(), "XDG_CONFIG_HOME="+dir)
	defer func() { _, _ = tryTool(t, dir, "fusermount3", "-uz", "old") }() // if a step has failed
	for _, step := range pageSteps(pageBefore(t, "guides/open-a-backup.md", "## If the disk has LVM")) {
		shell.follow(step)
	}
	sameFile(t, filepath.Join(dir, "app.conf"), filepath.Join(dir, "root/etc/app.conf"))
}
