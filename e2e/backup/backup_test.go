//go:build medium || long

package backup_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// backupScript returns the script of docs/reference/backups.md, which takes snapshots at one site and reads them at another.
func backupScript(t *testing.T, s, readAt *harness.Site) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/reference/backups.md")
	if err != nil {
		t.Fatal(err)
	}
	script := regexp.MustCompile("(?s)```sh\n(# backup.sh .*?)```").FindSubmatch(text)
	if script == nil {
		t.Fatal("docs/reference/backups.md has no backup.sh")
	}
	return harness.ScriptAt(strings.ReplaceAll(string(script[1]), "nbd://127.0.0.1:10809/vms/db/$image@$snapshot", readAt.URI("vms/db/$image@$snapshot")), s)
}

// byteRange is the offset and the length of some bytes.
type byteRange [2]uint64

// dirty returns what has changed in an export since a snapshot, on which nbdinfo and qemu-img have to agree.
func dirty(t *testing.T, s *harness.Site, export, since string) (ranges []byteRange) {
	t.Helper()
	context := "qemu:dirty-bitmap:" + since
	var byInfo, byQemu []struct {
		Offset, Start, Length, Type uint64
		Data                        bool
	}
	options := fmt.Sprintf("driver=nbd,path=%s,export=%s,x-dirty-bitmap=%s", s.Socket, export, strings.ReplaceAll(context, ",", ",,"))
	if err := json.Unmarshal([]byte(harness.RunTool(t, "", "nbdinfo", "--json", "--map="+context, s.URI(export))), &byInfo); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal([]byte(harness.RunTool(t, "", "qemu-img", "map", "--output=json", "--image-opts", options)), &byQemu); err != nil {
		t.Fatal(err)
	}
	var others []byteRange
	for _, e := range byInfo {
		if e.Type == 1 {
			ranges = append(ranges, byteRange{e.Offset, e.Length})
		}
	}
	for _, e := range byQemu {
		if !e.Data {
			others = append(others, byteRange{e.Start, e.Length})
		}
	}
	if !slices.Equal(ranges, others) {
		t.Errorf("%s since %s: nbdinfo finds %v, qemu-img %v", export, since, ranges, others)
	}
	return ranges
}

// bytesRead returns how much NBD clients have read at a site.
func bytesRead(t *testing.T, s *harness.Site) uint64 {
	t.Helper()
	_, page := harness.Get(t, "http://"+s.HTTP+"/metrics")
	_, rest, _ := strings.Cut(page, "\ntidemark_nbd_read_bytes_total ")
	value, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.ParseFloat(value, 64)
	if err != nil {
		t.Fatal(err)
	}
	return uint64(n)
}

// TestNightlyBackup runs the script of docs/reference/backups.md while a guest writes: the later nights read what has
// changed and not a byte more, and the file of each night restores that night's snapshot.
func TestNightlyBackup(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "qemu-img", "qemu-io", "nbdinfo", "nbdcopy")
	const busy, quiet = "vms/db/disk0", "vms/db/disk1"
	s, dir := harness.StartSite(t, "east"), t.TempDir()
	for _, image := range []string{busy, quiet} {
		s.CreateImage(image, "8MiB")
		s.QemuIO(t, image, "write -P 1 2M 5M")
	}
	w := harness.NewLoad(t, 2<<20, busy).Start(s)
	script, last := backupScript(t, s, s), ""
	held := map[string][sha256.Size]byte{} // by the file of the backup
	for _, night := range []struct {
		name    string
		day     []string
		changed []byteRange // of the quiet disk
	}{
		{name: "mon"},
		{"tue", []string{"write -P 2 4097 10", "discard 3M 64k", "write -z 4M 4k"}, []byteRange{{4096, 4096}, {3 << 20, 64 << 10}, {4 << 20, 4096}}},
		{"wed", []string{"write -P 3 3M 4k", "discard 7M 1M"}, []byteRange{{3 << 20, 4096}}},
	} {
		s.QemuIO(t, quiet, append(night.day, "flush")...)
		w.AwaitWrites(20)
		before := bytesRead(t, s)
		// The old snapshot goes a little later than the script has it, so that its bitmap can be looked at.
		steps, giveBack, _ := strings.Cut(script, "sync .\n")
		harness.RunTool(t, dir, "sh", "-c", steps, "backup.sh", night.name, last)
		if read := bytesRead(t, s) - before; last != "" {
			known := dirty(t, s, quiet+"@"+night.name, last)
			var changed uint64
			for _, r := range slices.Concat(known, dirty(t, s, busy+"@"+night.name, last)) {
				changed += r[1]
			}
			if read != changed || !slices.Equal(known, night.changed) {
				t.Errorf("%s: %d bytes were read, %d have changed; in the quiet disk %v", night.name, read, changed, known)
			}
		}
		functions, _, _ := strings.Cut(steps, "\n}\n")
		harness.RunTool(t, dir, "sh", "-c", functions+"\n}\n"+giveBack, "backup.sh", night.name, last)
		for _, image := range []string{busy, quiet} {
			held[filepath.Base(image)+"."+night.name+".qcow2"] = s.Digest(image + "@" + night.name)
		}
		last = night.name
	}
	harness.RunTool(t, dir, "nbdcopy", s.URI(busy+"@wed"), "disk0.raw")
	w.End()
	harness.RunTool(t, dir, "qemu-img", "compare", "-f", "raw", "-F", "qcow2", "disk0.raw", "disk0.wed.qcow2")
	s.CreateImage("vms/restored/disk", "8MiB")
	for file, want := range held {
		harness.RunTool(t, dir, "qemu-img", "convert", "-n", "-f", "qcow2", "-O", "raw", file, s.URI("vms/restored/disk"))
		if s.Digest("vms/restored/disk") != want {
			t.Errorf("%s does not restore its snapshot", file)
		}
	}
	if out := harness.RunTool(t, dir, "nbdinfo", s.URI(busy)); strings.Count(out, "qemu:dirty-bitmap:") != 1 || !harness.Contains(out, "qemu:dirty-bitmap:wed") {
		t.Errorf("more or less than the last night's bitmap is left: %s", out)
	}
}

// TestDirtyBitmapAtBothSites asks an image and its snapshot, at the primary and at a replica.
func TestDirtyBitmapAtBothSites(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "qemu-img", "qemu-io", "nbdinfo")
	const image, since = "vms/db/disk", "día 1: a,b"
	east, west := harness.Pair(t)
	east.CreateImage(image, "6GiB")
	west.Must("mirror", "add", "vms/db")
	east.QemuIO(t, image, "write 0 64k")
	east.Must("snap", "create", image+"@"+since)
	east.QemuIO(t, image, "write 5G 1")
	east.Must("snap", "create", image+"@next")
	east.QemuIO(t, image, "discard 8k 4k")
	harness.AwaitLevel(t, east, west, "vms/db")
	for _, s := range []*harness.Site{east, west} {
		for export, want := range map[string][]byteRange{image: {{8 << 10, 4096}, {5 << 30, 4096}}, image + "@next": {{5 << 30, 4096}}} {
			if got := dirty(t, s, export, since); !slices.Equal(got, want) {
				t.Errorf("%s at %s: %v, not %v", export, s.Name, got, want)
			}
		}
	}
	if out, err := harness.TryTool(t, "", "nbdinfo", "--map=qemu:dirty-bitmap:none", east.URI(image)); err == nil {
		t.Errorf("the bitmap of no snapshot: %s", out)
	}
}
