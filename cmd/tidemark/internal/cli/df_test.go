package cli

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const dfMiB = 1 << 20

// dfSite is a site of one node.
type dfSite struct {
	t         *testing.T
	url, data string
}

func startDFSite(t *testing.T, args ...string) dfSite {
	data := t.TempDir()
	return dfSite{t, startServe(t, append(args, "--data", data, "--node", "n1")...).values["nats"], data}
}

// run runs command lines, and returns the output of the last.
func (s dfSite) run(lines ...string) (out string) {
	s.t.Helper()
	for _, line := range lines {
		code, text, messages := tidemark(s.t, "", append(strings.Fields(line), "--nats-url", s.url)...)
		if out = text; code != 0 {
			s.t.Fatalf("%s: exit code %d: %s", line, code, messages)
		}
	}
	return out
}

func fillMiB(image string, from, n int) string {
	return fmt.Sprintf("image fill %s --offset %d --length %dMiB --pattern 5a", image, from*dfMiB, n)
}

func (s dfSite) df(what string) (u overview.Usage) {
	s.t.Helper()
	if err := json.Unmarshal([]byte(s.run("df -o json "+what)), &u); err != nil {
		s.t.Fatal(err)
	}
	return u
}

// du returns the allocated bytes of the files whose names match.
func (s dfSite) du(pattern string) (bytes uint64) {
	seen := map[uint64]bool{}
	_ = filepath.WalkDir(s.data, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // it was removed meanwhile
		}
		if info, err := entry.Info(); err == nil {
			stat := info.Sys().(*syscall.Stat_t)
			if matches, _ := filepath.Match(pattern, entry.Name()); matches && !seen[stat.Ino] {
				bytes, seen[stat.Ino] = bytes+uint64(stat.Blocks)*512, true
			}
		}
		return nil
	})
	return bytes
}

// await waits until a directory's images, snapshots, marks and trash take so many MiB, and the node's sum is that of du.
func (s dfSite) await(directory string, want [4]uint64) (d overview.DirectoryUsage) {
	s.t.Helper()
	defer func() {
		if s.t.Failed() {
			s.t.Logf("du: %d; %+v", s.du("*"), d)
		}
	}()
	sitetest.Eventually(s.t, fmt.Sprint("usage ", want), func() bool {
		u := s.df(directory)
		d = u.Directories[0]
		got := [4]uint64{d.ImageBytes / dfMiB, d.SnapshotBytes / dfMiB, d.MarkBytes / dfMiB, d.TrashBytes / dfMiB}
		return got == want && d.JournalBytes > 0 && u.Nodes[0].UsedBytes == s.du("*")
	})
	return d
}

// remove runs commands that remove an item, and waits until the layers have shrunk by what df has said, which is mib.
func (s dfSite) remove(directory, item string, mib uint64, commands ...string) {
	s.t.Helper()
	items, before := s.df(directory).Directories[0].Items, s.du("*.img")
	if !slices.ContainsFunc(items, func(r api.Removable) bool { return string(r.Kind)+" "+r.Name == item && r.FreesBytes == mib*dfMiB }) {
		s.t.Fatalf("%s does not free %d MiB: %+v", item, mib, items)
	}
	s.run(commands...)
	sitetest.Eventually(s.t, "the space of "+item, func() bool { return (before+dfMiB/2-s.du("*.img"))/dfMiB == mib })
}

func TestDFAgreesWithTheDisk(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := startDFSite(t)
	s.run("pool create p", "pool create empty", "image create p/d/a --size 1GiB", fillMiB("p/d/a", 0, 8),
		"snap create p/d/a@s", fillMiB("p/d/a", 0, 2), "snap create p/d/a@t", fillMiB("p/d/a", 8, 3), "mark p/d m", fillMiB("p/d/a", 8, 3),
		"snap protect p/d/a@t", "clone p/d/a@t p/d/c", fillMiB("p/d/c", 0, 1))
	s.await("p/d", [4]uint64{12, 2, 3, 0})
	if out := s.run("history p/d"); !strings.Contains(out, "3MiB, of which marks hold 3MiB") {
		t.Error(out)
	}
	out := strings.Join(strings.Fields(s.run("df p/d")), " ")
	for _, want := range []string{"snapshot a@s 0B", "snapshot a@t nothing while it has clones (1)", "image c 1MiB", "mark m 3MiB", "primary n1"} {
		if !strings.Contains(out, want) || strings.Contains(out, "empty") {
			t.Errorf("no %q in %s", want, out)
		}
	}
	if u := s.df(""); len(u.Pools) != 2 || u.Nodes[0].FreeBytes == 0 || u.Nodes[0].TotalBytes < u.Nodes[0].FreeBytes || len(s.df("empty").Directories) != 0 {
		t.Errorf("%+v", u)
	}
	for _, missing := range []string{"none", "p/none", "none/d"} {
		if code, _, messages := tidemark(t, "", "df", missing, "--nats-url", s.url); code != 3 {
			t.Errorf("df %s: exit code %d: %s", missing, code, messages)
		}
	}
	s.remove("p/d", "image c", 1, "image remove p/d/c")
	s.remove("p/d", "mark m", 3, "mark p/d m --remove")
	s.remove("p/d", "snapshot a@s", 2, "snap remove p/d/a@s")
	s.remove("p/d", "image a", 11, "snap unprotect p/d/a@t", "snap remove p/d/a@t", "image remove p/d/a")

	s.run("image create p/d/b --size 1GiB", fillMiB("p/d/b", 0, 4), "mark p/d m", "clone p/d --at m p/clone", fillMiB("p/clone/b", 0, 1))
	s.await("p/d", [4]uint64{4})
	if clone := s.await("p/clone", [4]uint64{1}); clone.SharedBytes/dfMiB != 4 {
		t.Errorf("%+v", clone)
	}
	s.run("image create p/local/l --size 1GiB", "image feature enable p/local/l local", fillMiB("p/local/l", 0, 2))
	s.await("p/local", [4]uint64{2})
	s.remove("p/local", "image l", 2, "image remove p/local/l")
}

func TestDFAtAReplicaInAProcessOfItsOwn(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := startDFSite(t, "--site", "east"), startDFSite(t, "--site", "west", "--services", "journal,policy,notifier")
	startServe(t, "--data", west.data, "--node", "n1", "--services", "replayer", "--nats-url", west.url)
	token := east.run("pool create p", "mirror enable p", "image create p/d/a --size 1GiB", fillMiB("p/d/a", 0, 3), "mirror peer create-token p")
	west.run("pool create p")
	if code, _, messages := tidemark(t, token, "mirror", "peer", "import-token", "p", "--token-file", "-", "--nats-url", west.url); code != 0 {
		t.Fatal(messages)
	}
	west.run("mirror add p/d", "mirror set p/d --keep-removed 1h")
	east.run("image create p/d/b --size 1GiB")
	sitetest.Eventually(t, "the trash is on", func() bool {
		code, out, messages := tidemark(t, "", "mirror", "trash", "list", "p/d", "--nats-url", west.url)
		return code == 0 && out != "" && messages == "" && strings.Contains(west.run("mirror status p/d"), "replaying")
	})
	east.run(fillMiB("p/d/b", 0, 1))
	if d := west.await("p/d", [4]uint64{4}); d.Copies[0].Kind != api.CopyReplica {
		t.Errorf("%+v", d)
	}
	east.run("image remove p/d/a")
	items := west.await("p/d", [4]uint64{1, 0, 0, 3}).Items
	name := items[len(items)-1].Name
	west.remove("p/d", "trash "+name, 3, "mirror trash remove p/d/"+name)
}
