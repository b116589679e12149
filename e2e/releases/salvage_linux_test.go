//go:build medium || long

package releases_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// freezeFolder returns a function that fails the test if anything in a folder has changed, attributes included.
func freezeFolder(t *testing.T, dir string) (check func()) {
	state := func() string { return harness.RunTool(t, "", "find", dir, "-printf", `%p %s %C@\n`) }
	before := state()
	return func() {
		t.Helper()
		if now := state(); now != before {
			t.Errorf("the folder was\n%s\nand is\n%s", before, now)
		}
	}
}

func TestSalvageOfEveryRelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	archives, _ := filepath.Glob("../testdata/stores/*.tar.gz")
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			dir := t.TempDir()
			if err := harness.Unpack(archive, dir); err != nil {
				t.Fatal(err)
			}
			defer freezeFolder(t, dir)()
			exact, all := 0, salvageable(t, dir)
			for _, c := range all {
				file, r := harness.Salvaged(t, filepath.Join(dir, c.Site), c.Image, "--replay", "--allow-older")
				if r.Code == 1 && (harness.Contains(r.Stderr, "operation") || harness.Contains(r.Stderr, "no checkpoint here")) { // killed just after one
					continue
				} else if r.Code != 0 {
					t.Fatal(r)
				}
				content := harness.FileOf(t, file)
				if exact++; c.Sum != "" && fmt.Sprintf("%x", sha256.Sum256(content)) != c.Sum {
					t.Errorf("the content is wrong: %s", r)
				}
				for i := range c.Blocks {
					if bytes.Count(content[i*harness.StoredBlock:][:harness.StoredBlock], []byte{byte(i%251 + 1)}) != harness.StoredBlock {
						t.Fatalf("block %d was acknowledged: %s", i, r)
					}
				}
			}
			if t.Logf("%d of %d exports are exact", exact, len(all)); exact == 0 && !harness.Contains(archive, "parcel") {
				t.Fail()
			}
			if harness.Contains(archive, "disaster") {
				if xml := harness.TextOf(harness.MustSalvage(t, filepath.Join(dir, "east"), "vms/vm", "--guest", "definition").File); !harness.Contains(xml, "</domain>") {
					t.Errorf("the definition is %q", xml)
				}
			}
		})
	}
}

// salvageable returns what the folders of an archive hold before any site or gateway has started.
func salvageable(t *testing.T, dir string) (all []harness.StoredContent) {
	text, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	if err != nil {
		for _, c := range harness.ReadExpected(t, filepath.Join(dir, "expected")) {
			if !harness.Contains(c.Image, ".conflict-") {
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
			all = append(all, harness.StoredContent{Site: row[0].(string), Image: row[1].(string), Sum: row[2].(string)})
		}
	case map[string]any:
		for image, sum := range sums {
			all = append(all, harness.StoredContent{Site: "west", Image: image, Sum: sum.(string)})
		}
	default:
		all = append(all, harness.StoredContent{Site: "n1", Image: "vms/db/disk0", Sum: expected.Sum})
	}
	for _, row := range expected.Blocks {
		if (row[0] == "east" || row[0] == "n1") && row[1] == "vms/db/load" {
			all = append(all, harness.StoredContent{Site: row[0].(string), Image: row[1].(string), Blocks: int(row[2].(float64))})
		}
	}
	return all
}

func TestSalvageOfAKilledSite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "qemu-io")
	const disk, swap = "vms/db/disk", "vms/db/swap"
	s := harness.StartSite(t, "east", "--journal-checkpoint-age", "10m")
	s.CreateImage(disk, "256MiB")
	s.CreateImage(swap, "1MiB")
	s.Must("image", "feature", "enable", swap, "local")
	s.QemuIO(t, disk, "write -P 1 0 20M")
	s.Must("snap", "create", disk+"@s")
	s.QemuIO(t, disk, "write -P 2 1M 9M")
	s.Terminate()
	s.Start()
	s.QemuIO(t, disk, "write -P 3 2M 20M", "discard 3M 1M", "write -z 512k 1M", "write -f -P 4 5000 100")
	s.QemuIO(t, swap, "write -f -P 5 4k 4k")
	want := map[string][sha256.Size]byte{disk: s.Digest(disk), disk + "@s": s.Digest(disk + "@s"), swap: s.Digest(swap)}
	if _, r := harness.Salvaged(t, s.Data(), disk); r.Code != 5 || !harness.Contains(r.Stderr, "still runs") {
		t.Error(r)
	}
	s.Kill()

	unchanged := freezeFolder(t, s.Data())
	for image, sum := range want {
		done := harness.MustSalvage(t, s.Data(), image)
		var stat syscall.Stat_t
		if err := syscall.Stat(done.File, &stat); err != nil || stat.Blocks*512 > 32<<20 || sha256.Sum256(harness.FileOf(t, done.File)) != sum || image == disk && done.Replayed == 0 {
			t.Errorf("the file is wrong, or not sparse with %d sectors (%v): %+v", stat.Blocks, err, done)
		}
	}
	t.Run("from a read-only mount to a full disk", func(t *testing.T) {
		if out, err := harness.TryTool(t, "", "unshare", "-m", "true"); err != nil {
			tier.Missing(t, "a mount namespace: "+out)
		}
		out := harness.RunTool(t, t.TempDir(), "unshare", "-m", "sh", "-ec", `mkdir ro small; mount -o bind,ro "$1" ro; mount -t tmpfs -o size=1m none small
			"$0" salvage list ro; "$0" salvage export ro "$2" whole; sha256sum whole
			"$0" salvage export ro "$2" "$1/x" 2>&1 || "$0" salvage export ro "$2" small/x 2>&1 || echo "exit $? leaves [$(ls small)]"`, harness.Program, s.Data(), disk)
		for _, text := range []string{disk + "@s", fmt.Sprintf("%x", want[disk]), "inside the data folder", "no space left", "exit 1 leaves []"} {
			if !harness.Contains(out, text) {
				t.Errorf("%q is not in\n%s", text, out)
			}
		}
	})
	unchanged()

	harness.RunTool(t, s.Data(), "sh", "-ec", "rm -r nats locks replicas/*/lock")
	defer freezeFolder(t, s.Data())()
	harness.MustSalvage(t, s.Data(), disk+"@s")
	if file, r := harness.Salvaged(t, s.Data(), disk); r.Code != 1 || !harness.Contains(r.Stderr, "may be missing or partly there") || len(harness.FileOf(t, file)) != 256<<20 {
		t.Error(r)
	}
}
