//go:build medium || long

package releases_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// TestStoredBySecondRelease opens what 0.2.0 left when it was killed in mid-work, and goes on with it.
// testdata/stores/README.md says what the archives contain.
func TestStoredBySecondRelease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	t.Run("sites", func(t *testing.T) { openStoredSites(t, harness.SecondRelease, proveByScrub) })
	t.Run("cluster", func(t *testing.T) { openStoredCluster(t, harness.SecondRelease, proveByScrub) })
}

// scrubCheck scrubs a directory that has so many copies at a site, and checks the result.
type scrubCheck func(s *harness.Site, directory string, copies int)

// storedPair returns the two sites of an unpacked archive, which have not been started.
func storedPair(t *testing.T, dir string, flags ...string) (east, west *harness.Site) {
	east, west = harness.StoredSite(t, dir, "east"), harness.StoredSite(t, dir, "west")
	west.NATS = "127.83.18.2:14392" // as east has stored it; at another address, east reaches west only after its hello
	east.Flags, west.Flags = append(east.Flags, flags...), append(west.Flags, flags...)
	return east, west
}

func openStoredSites(t *testing.T, r harness.Release, scrub scrubCheck) {
	dir, want := r.Unpack(t, "sites")
	east, west := storedPair(t, dir)
	sites := map[string]*harness.Site{"east": east, "west": west}
	east.Launch()
	west.Launch()
	g := harness.NewGateway(t, []string{east.URL()}, "--name", "host-1", "--cache", "writeback")
	if err := os.Rename(filepath.Join(dir, "gateway"), g.Data()); err != nil {
		t.Fatal(err)
	}
	g.Start()
	east.AwaitReady(t)
	west.AwaitReady(t)
	awaitContents(t, want, sites)
	scrub(east, "vms/db", 1)
	scrub(west, "vms/db", 1)

	if len(want.Moments) == 0 {
		t.Fatal("the archive names no moment")
	}
	for moment, sum := range want.Moments {
		for name, s := range sites {
			clone := "vms/" + name + "-" + sum[:8]
			s.Must("clone", "vms/db", "--at", moment, clone)
			if err := (harness.StoredContent{Image: clone + "/disk0", Sum: sum}).Check(s); err != nil {
				t.Errorf("the moment %s: %v", moment, err)
			}
		}
	}

	if job := harness.Query[struct{ State string }](east, "job", "info", "vms/gold/next"); job.State != "ready" {
		t.Fatalf("the active commit is %s, want ready", job.State)
	}
	committed := east.Digest("vms/gold/next")
	east.MustUnused("job", "pivot", "vms/gold/next")
	harness.Await(t, harness.WaitTimeout, "the pivot arrives at west", func() error {
		return harness.Unless(west.Digest("vms/gold/base") == committed, "the base has another content")
	})

	g.Exports().Put("vms/guest/disk", 0, harness.TextBlock("new"))
	harness.Await(t, harness.WaitTimeout, "a new write arrives at west", func() error { return west.Holds("vms/guest/disk", "new") })
}

// proveByScrub checks that a directory of an earlier release has unproven data until it is scrubbed, and no damage.
func proveByScrub(s *harness.Site, directory string, copies int) {
	s.T.Helper()
	if before := scrubStatus(s, directory); before.UnprovenBytes == 0 || before.Last != nil || before.Overdue {
		s.T.Fatalf("%s at %s before a scrub: %+v", directory, s.Name, before)
	}
	scrubWithoutFindings(s, directory, copies)
}

func scrubStatus(s *harness.Site, directory string) *api.ScrubStatus {
	s.T.Helper()
	rows := harness.Query[struct{ Directories []overview.Row }](s, "status").Directories
	return rows[slices.IndexFunc(rows, func(r overview.Row) bool { return r.Directory == directory })].Scrub
}

// scrubWithoutFindings checks that a scrub finds no damage, and leaves all data proven.
func scrubWithoutFindings(s *harness.Site, directory string, copies int) {
	s.T.Helper()
	r := whenIdle[api.ScrubResult](s, "scrub", directory, "--wait")
	if r.CheckedBytes == 0 || r.ScrubCounts != (api.ScrubCounts{CheckedBytes: r.CheckedBytes}) || len(r.Copies) < copies || r.NotScrubbed() != nil {
		s.T.Fatalf("the scrub of %s at %s: %+v", directory, s.Name, r)
	}
	if after := scrubStatus(s, directory); after.UnprovenBytes != 0 || after.ProvenBytes == 0 {
		s.T.Errorf("%s at %s after a scrub: %+v", directory, s.Name, after)
	}
}

// whenIdle is query for a command that starts a job. An archive grows older, so its site may begin with a scrub or a
// scheduled backup of its own.
func whenIdle[T any](s *harness.Site, args ...string) (reply T) {
	s.T.Helper()
	var r harness.Result
	harness.Await(s.T, harness.WaitTimeout, "no other job runs", func() error {
		r = s.Run(append(args, "-o", "json")...)
		return harness.Unless(r.Code != harness.ExitRefused, "%s", r)
	})
	if err := json.Unmarshal([]byte(r.Stdout), &reply); err != nil || r.Code != 0 {
		s.T.Fatalf("at %s: %s: %v", s.Name, r, err)
	}
	return reply
}

func openStoredCluster(t *testing.T, r harness.Release, scrub scrubCheck) {
	const image = "vms/db/disk0"
	c, want := harness.StoredCluster(t, r)
	nodes := map[string]*harness.Site{}
	for _, n := range c.Nodes {
		nodes[n.Node()] = n
	}
	c.Start(c.Nodes...)
	awaitContents(t, want, nodes)

	c.AwaitSynced("vms/db")
	scrub(c.Nodes[0], "vms/db", 3)
	awaitContents(t, want, nodes)
	c.Owner(image, c.Nodes...).Put(image, 0, harness.TextBlock("new"))
	for name, n := range nodes {
		harness.Await(t, harness.WaitTimeout, "a new write arrives at "+name, func() error { return n.Holds(image, "new") })
	}
}

// awaitContents waits until each image has its content: replicas have to catch up, and a gateway has to deliver.
func awaitContents(t *testing.T, m harness.StoreManifest, sites map[string]*harness.Site) {
	t.Helper()
	var all []harness.StoredContent
	for _, row := range m.Sums {
		all = append(all, harness.StoredContent{Site: row[0], Image: row[1], Sum: row[2]})
	}
	for _, row := range m.Blocks {
		all = append(all, harness.StoredContent{Site: row[0].(string), Image: row[1].(string), Blocks: int(row[2].(float64))})
	}
	for _, c := range all {
		harness.Await(t, harness.WaitTimeout, c.Image+" at "+c.Site+" is whole", func() error { return c.Check(sites[c.Site]) })
	}
}
