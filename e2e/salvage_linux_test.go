package e2e_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/salvage"
)

// salvaged exports an image, and returns the file, which need not exist.
func salvaged(t *testing.T, data, image string, flags ...string) (file string, _ result) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "out")
	return file, runCommand(t, nil, append([]string{"salvage", "export", data, image, file, "-o", "json"}, flags...)...)
}

func mustSalvage(t *testing.T, data, image string, flags ...string) (done salvage.Result) {
	t.Helper()
	if _, r := salvaged(t, data, image, flags...); r.code != 0 || json.Unmarshal([]byte(r.stdout), &done) != nil {
		t.Fatal(r)
	}
	return done
}

// freezeFolder returns a function that fails the test if anything in a folder has changed, attributes included.
func freezeFolder(t *testing.T, dir string) (check func()) {
	state := func() string { return runTool(t, "", "find", dir, "-printf", `%p %s %C@\n`) }
	before := state()
	return func() {
		t.Helper()
		if now := state(); now != before {
			t.Errorf("the folder was\n%s\nand is\n%s", before, now)
		}
	}
}

func TestSalvageOfEveryRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	archives, _ := filepath.Glob("testdata/stores/*.tar.gz")
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			dir := t.TempDir()
			if err := unpack(archive, dir); err != nil {
				t.Fatal(err)
			}
			defer freezeFolder(t, dir)()
			exact, all := 0, salvageable(t, dir)
			for _, c := range all {
				file, r := salvaged(t, filepath.Join(dir, c.site), c.image, "--replay", "--allow-older")
				if r.code == 1 && (contains(r.stderr, "operation") || contains(r.stderr, "no checkpoint here")) { // killed just after one
					continue
				} else if r.code != 0 {
					t.Fatal(r)
				}
				content := fileOf(t, file)
				if exact++; c.sum != "" && fmt.Sprintf("%x", sha256.Sum256(content)) != c.sum {
					t.Errorf("the content is wrong: %s", r)
				}
				for i := range c.blocks {
					if bytes.Count(content[i*storedBlock:][:storedBlock], []byte{byte(i%251 + 1)}) != storedBlock {
						t.Fatalf("block %d was acknowledged: %s", i, r)
					}
				}
			}
			if t.Logf("%d of %d exports are exact", exact, len(all)); exact == 0 && !contains(archive, "parcel") {
				t.Fail()
			}
			if contains(archive, "disaster") {
				if xml := textOf(mustSalvage(t, filepath.Join(dir, "east"), "vms/vm", "--guest", "definition").File); !contains(xml, "</domain>") {
					t.Errorf("the definition is %q", xml)
				}
			}
		})
	}
}

// salvageable returns what the folders of an archive hold before any site or gateway has started.
func salvageable(t *testing.T, dir string) (all []storedContent) {
	text, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	if err != nil {
		for _, c := range readExpected(t, filepath.Join(dir, "expected")) {
			if !contains(c.image, ".conflict-") {
				all = append(all, c)
			}
		}
		return all
	}
	var expected struct {
		Sum    string
		Sums   any
		Blocks [][3]any
	}
	if err := json.Unmarshal(text, &expected); err != nil {
		t.Fatal(err)
	}
	switch sums := expected.Sums.(type) {
	case []any:
		for _, row := range sums {
			row := row.([]any)
			all = append(all, storedContent{site: row[0].(string), image: row[1].(string), sum: row[2].(string)})
		}
	case map[string]any:
		for image, sum := range sums {
			all = append(all, storedContent{site: "west", image: image, sum: sum.(string)})
		}
	default:
		all = append(all, storedContent{site: "n1", image: "vms/db/disk0", sum: expected.Sum})
	}
	for _, row := range expected.Blocks {
		if (row[0] == "east" || row[0] == "n1") && row[1] == "vms/db/load" {
			all = append(all, storedContent{site: row[0].(string), image: row[1].(string), blocks: int(row[2].(float64))})
		}
	}
	return all
}

func TestSalvageOfAKilledSite(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "qemu-io")
	const disk, swap = "vms/db/disk", "vms/db/swap"
	s := startSite(t, "east", "--journal-checkpoint-age", "10m")
	s.createImage(disk, "256MiB")
	s.createImage(swap, "1MiB")
	s.must("image", "feature", "enable", swap, "local")
	s.qemuIO(t, disk, "write -P 1 0 20M")
	s.must("snap", "create", disk+"@s")
	s.qemuIO(t, disk, "write -P 2 1M 9M")
	s.terminate()
	s.start()
	s.qemuIO(t, disk, "write -P 3 2M 20M", "discard 3M 1M", "write -z 512k 1M", "write -f -P 4 5000 100")
	s.qemuIO(t, swap, "write -f -P 5 4k 4k")
	want := map[string][sha256.Size]byte{disk: s.digest(disk), disk + "@s": s.digest(disk + "@s"), swap: s.digest(swap)}
	if _, r := salvaged(t, s.data(), disk); r.code != 5 || !contains(r.stderr, "still runs") {
		t.Error(r)
	}
	s.kill()

	unchanged := freezeFolder(t, s.data())
	for image, sum := range want {
		done := mustSalvage(t, s.data(), image)
		var stat syscall.Stat_t
		if err := syscall.Stat(done.File, &stat); err != nil || stat.Blocks*512 > 32<<20 || sha256.Sum256(fileOf(t, done.File)) != sum || image == disk && done.Replayed == 0 {
			t.Errorf("the file is wrong, or not sparse with %d sectors (%v): %+v", stat.Blocks, err, done)
		}
	}
	t.Run("from a read-only mount to a full disk", func(t *testing.T) {
		if out, err := tryTool(t, "", "unshare", "-m", "true"); err != nil {
			sitetest.Missing(t, "a mount namespace: "+out)
		}
		out := runTool(t, t.TempDir(), "unshare", "-m", "sh", "-ec", `mkdir ro small; mount -o bind,ro "$1" ro; mount -t tmpfs -o size=1m none small
			"$0" salvage list ro; "$0" salvage export ro "$2" whole; sha256sum whole
			"$0" salvage export ro "$2" "$1/x" 2>&1 || "$0" salvage export ro "$2" small/x 2>&1 || echo "exit $? leaves [$(ls small)]"`, tidemark, s.data(), disk)
		for _, text := range []string{disk + "@s", fmt.Sprintf("%x", want[disk]), "inside the data folder", "no space left", "exit 1 leaves []"} {
			if !contains(out, text) {
				t.Errorf("%q is not in\n%s", text, out)
			}
		}
	})
	unchanged()

	runTool(t, s.data(), "sh", "-ec", "rm -r nats locks replicas/*/lock")
	defer freezeFolder(t, s.data())()
	mustSalvage(t, s.data(), disk+"@s")
	if file, r := salvaged(t, s.data(), disk); r.code != 1 || !contains(r.stderr, "may be missing or partly there") || len(fileOf(t, file)) != 256<<20 {
		t.Error(r)
	}
}

// TestLibvirtSalvagedGuestBoots kills a site under a Linux guest that syncs a record each second, and then follows the
// page "Tidemark does not start".
func TestLibvirtSalvagedGuestBoots(t *testing.T) {
	needLibvirt(t)
	sitetest.Long(t)
	t.Parallel()
	s, web := startSite(t, "east", "--journal-checkpoint-age", "10m"), libvirtDomain{name: "web", linux: true}
	s.ensurePool("vms")
	h := startLibvirtHost(t, "hv1", s)
	h.define(web)
	h.virsh("start", "web")
	h.must(s, "guest", "protect", "web", "vms/web")
	s.terminate() // for a checkpoint that has the images
	s.start()
	h.awaitRecord(web)
	last := h.awaitRecord(web)
	s.kill()
	h.virsh("destroy", "web")

	disk := mustSalvage(t, s.data(), "vms/web/vda")
	if disk.Replayed == 0 || !slices.Contains(web.recordsOn(t, disk.File), last) {
		t.Fatalf("no replay has brought the record %v: %+v", last, disk)
	}
	page := textOf("../docs/emergencies/does-not-start.md")
	element := regexp.MustCompile(`(?s)<disk .*?</disk>`)
	onFile := regexp.MustCompile(`/var/\S+\.raw`).ReplaceAllLiteralString(element.FindString(page), h.write("vda.raw", string(fileOf(t, disk.File))))
	xml := textOf(mustSalvage(t, s.data(), "vms/web", "--guest", "definition").File)
	xml = regexp.MustCompile(`<tidemark:guest .*/>`).ReplaceAllString(element.ReplaceAllLiteralString(xml, onFile), "")
	h.shell("cd " + filepath.Dir(h.write("web.xml", xml)) + "\n" + regexp.MustCompile("virsh define[^`]*").FindString(page))
	next := h.awaitRecord(web)
	if t.Logf("after %d replayed writes, the guest goes on from %v to %v", disk.Replayed, last, next); next.boot == last.boot || next.number <= last.number {
		t.Fail()
	}
}
