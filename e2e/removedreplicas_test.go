package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestReplicaOfADeadPrimaryIsKept(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	dirs := []string{"vms/promoted", "vms/deleted", "vms/old/a", "vms/tree/a", "vms/last"}
	advice, folders := map[string][]string{}, map[string]string{}
	for _, dir := range dirs {
		east.createImage(dir+"/disk", "1MiB")
		east.mark(dir, 7)
		west.must("mirror", "add", dir)
		awaitLevel(t, east, west, dir)
		folders[dir] = filepath.Join(west.data(), "replicas", string(west.directoryID(dir)))
	}
	demandDeleted := func(dir string) {
		await(t, waitTimeout, "the files of "+dir+" are gone", func() error {
			_, err := os.Stat(folders[dir])
			return unless(os.IsNotExist(err), "%v", err)
		})
	}
	east.kill()
	for _, dir := range dirs {
		r := west.run("mirror", "remove", dir)
		advice[dir] = strings.Split(r.stderr, "`")
		if r.code != 0 || r.stdout != "removed "+dir+"\n" || len(advice[dir]) != 5 {
			t.Fatal(r)
		}
	}
	west.kill()
	west.start()
	if listed, kept := query[[]api.Directory](west, "dir", "list"), query[[]api.Directory](west, "mirror", "removed"); len(listed) > 0 || len(kept) != len(dirs) {
		t.Fatalf("listed: %+v, kept: %+v", listed, kept)
	}
	west.refused(3, "not_found", "mirror", "remove", "vms/last")
	west.refused(exitRefused, "busy", "dir", "create", "vms/last")

	obey(t, advice["vms/promoted"][1])
	west.must("mirror", "promote", "--force", "vms/promoted")
	if got := west.marked("vms/promoted/disk"); got != 7 {
		t.Errorf("the copy that came back has %d", got)
	}
	obey(t, advice["vms/deleted"][3])
	demandDeleted("vms/deleted")
	west.must("mirror", "remove", "--force", "vms/old/...")
	demandDeleted("vms/old/a")

	east.start()
	east.mark("vms/tree/a", 8)
	west.must("mirror", "add", "vms/tree/...")
	awaitLevel(t, east, west, "vms/tree/a")
	sameContent(t, east, west, "vms/tree/a/disk")
	if status := west.must("status", "-o", "json"); contains(status, "vms/last") {
		t.Errorf("status shows a removed replica:\n%s", status)
	}

	west.must("mirror", "demote", "vms/promoted")
	for _, dir := range []string{"vms/promoted", "vms/tree/a"} {
		west.must("mirror", "remove", "--force", dir)
		demandDeleted(dir)
	}
	west.must("pool", "remove", "vms")
	demandDeleted("vms/last")
}

// Only a primary can begin a history, and its pool has another name.
func TestAdviceForAHistoryGoesToThePrimary(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := startSite(t, "east"), startSite(t, "west")
	east.createImage("vms/a/a", "4MiB")
	east.must("mirror", "enable", "vms")
	west.ensurePool("dr")
	west.must(west.importing("dr", east)...)
	west.must("mirror", "add", "dr/a")
	demandFollowing(t, east, "vms/a", west, "dr/a")
	for _, r := range []result{west.run("clone", "dr/a", "--at", "2020-01-01T00:00:00Z", "dr/drill"), west.run("history", "dr/a")} {
		parts := strings.Split(r.stderr, "`")
		if len(parts) < 3 || !contains(parts[1], east.url()+" history set vms/a") {
			t.Fatal(r)
		}
		obey(t, parts[1])
	}
}

// The primary's site answers, and cannot open its copy.
func TestReplicaOfADamagedPrimaryIsKept(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	metadata, err := filepath.Glob(filepath.Join(east.data(), "*", string(east.directoryID("vms/a")), "meta.db"))
	if err != nil || len(metadata) != 1 {
		t.Fatal(metadata, err)
	}
	east.terminate()
	if r := west.run("mirror", "verify", "vms/a", "--timeout", "3s"); !contains(r.stderr, "the source did not answer for 3s") {
		t.Error(r)
	}
	if err := os.WriteFile(metadata[0], incompressible(8192), 0o600); err != nil {
		t.Fatal(err)
	}
	east.start()
	west.must("mirror", "pause", "vms/a") // so that it reports no outage
	await(t, waitTimeout, "the replica is paused", func() error {
		status := west.must("mirror", "status", "vms/a", "-o", "json")
		return unless(!contains(status, `"outage"`), "%s", status)
	})
	west.must("mirror", "remove", "vms/a")
	if kept := query[[]api.Directory](west, "mirror", "removed"); len(kept) != 1 {
		t.Error("the only good copy is deleted")
	}
}
