//go:build medium || long

package mirror_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestReplicaOfADeadPrimaryIsKept(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	dirs := []string{"vms/promoted", "vms/deleted", "vms/old/a", "vms/tree/a", "vms/last"}
	advice, folders := map[string][]string{}, map[string]string{}
	for _, dir := range dirs {
		east.CreateImage(dir+"/disk", "1MiB")
		east.Mark(dir, 7)
		west.Must("mirror", "add", dir)
		harness.AwaitLevel(t, east, west, dir)
		folders[dir] = filepath.Join(west.Data(), "replicas", string(west.DirectoryID(dir)))
	}
	demandDeleted := func(dir string) {
		harness.Await(t, harness.WaitTimeout, "the files of "+dir+" are gone", func() error {
			_, err := os.Stat(folders[dir])
			return harness.Unless(os.IsNotExist(err), "%v", err)
		})
	}
	east.Kill()
	for _, dir := range dirs {
		r := west.Run("mirror", "remove", dir)
		advice[dir] = strings.Split(r.Stderr, "`")
		if r.Code != 0 || r.Stdout != "removed "+dir+"\n" || len(advice[dir]) != 5 {
			t.Fatal(r)
		}
	}
	west.Kill()
	west.Start()
	if listed, kept := harness.Query[[]api.Directory](west, "dir", "list"), harness.Query[[]api.Directory](west, "mirror", "removed"); len(listed) > 0 || len(kept) != len(dirs) {
		t.Fatalf("listed: %+v, kept: %+v", listed, kept)
	}
	west.Refused(3, "not_found", "mirror", "remove", "vms/last")
	west.Refused(harness.ExitRefused, "busy", "dir", "create", "vms/last")

	harness.Obey(t, advice["vms/promoted"][1])
	west.Must("mirror", "promote", "--force", "vms/promoted")
	if got := west.Marked("vms/promoted/disk"); got != 7 {
		t.Errorf("the copy that came back has %d", got)
	}
	harness.Obey(t, advice["vms/deleted"][3])
	demandDeleted("vms/deleted")
	west.Must("mirror", "remove", "--force", "vms/old/...")
	demandDeleted("vms/old/a")

	east.Start()
	east.Mark("vms/tree/a", 8)
	west.Must("mirror", "add", "vms/tree/...")
	harness.AwaitLevel(t, east, west, "vms/tree/a")
	harness.SameContent(t, east, west, "vms/tree/a/disk")
	if status := west.Must("status", "-o", "json"); harness.Contains(status, "vms/last") {
		t.Errorf("status shows a removed replica:\n%s", status)
	}

	west.Must("mirror", "demote", "vms/promoted")
	for _, dir := range []string{"vms/promoted", "vms/tree/a"} {
		west.Must("mirror", "remove", "--force", dir)
		demandDeleted(dir)
	}
	west.Must("pool", "remove", "vms")
	demandDeleted("vms/last")
}

// Only a primary can begin a history, and its pool has another name.
func TestAdviceForAHistoryGoesToThePrimary(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.StartSite(t, "east"), harness.StartSite(t, "west")
	east.CreateImage("vms/a/a", "4MiB")
	east.Must("mirror", "enable", "vms")
	west.EnsurePool("dr")
	west.Must(importing(west, "dr", east)...)
	west.Must("mirror", "add", "dr/a")
	demandFollowing(t, east, "vms/a", west, "dr/a")
	for _, r := range []harness.Result{west.Run("clone", "dr/a", "--at", "2020-01-01T00:00:00Z", "dr/drill"), west.Run("history", "dr/a")} {
		parts := strings.Split(r.Stderr, "`")
		if len(parts) < 3 || !harness.Contains(parts[1], east.URL()+" history set vms/a") {
			t.Fatal(r)
		}
		harness.Obey(t, parts[1])
	}
}

// The primary's site answers, and cannot open its copy.
func TestReplicaOfADamagedPrimaryIsKept(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/a/disk", "1MiB")
	west.Must("mirror", "add", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	metadata, err := filepath.Glob(filepath.Join(east.Data(), "*", string(east.DirectoryID("vms/a")), "meta.db"))
	if err != nil || len(metadata) != 1 {
		t.Fatal(metadata, err)
	}
	east.Terminate()
	if r := west.Run("mirror", "verify", "vms/a", "--timeout", "3s"); !harness.Contains(r.Stderr, "the source did not answer for 3s") {
		t.Error(r)
	}
	if err := os.WriteFile(metadata[0], harness.Incompressible(8192), 0o600); err != nil {
		t.Fatal(err)
	}
	east.Start()
	west.Must("mirror", "pause", "vms/a") // so that it reports no outage
	harness.Await(t, harness.WaitTimeout, "the replica is paused", func() error {
		status := west.Must("mirror", "status", "vms/a", "-o", "json")
		return harness.Unless(!harness.Contains(status, `"outage"`), "%s", status)
	})
	west.Must("mirror", "remove", "vms/a")
	if kept := harness.Query[[]api.Directory](west, "mirror", "removed"); len(kept) != 1 {
		t.Error("the only good copy is deleted")
	}
}
