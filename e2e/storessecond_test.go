package e2e_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// TestStoredBySecondRelease opens what 0.2.0 left when it was killed in mid-work, and goes on with it.
// testdata/stores/README.md says what the archives contain.
func TestStoredBySecondRelease(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	t.Run("sites", func(t *testing.T) { openStoredSites(t, secondRelease, (*site).proveByScrub) })
	t.Run("cluster", func(t *testing.T) { openStoredCluster(t, secondRelease, (*site).proveByScrub) })
}

// scrubCheck scrubs a directory that has so many copies at a site, and checks the result.
type scrubCheck func(s *site, directory string, copies int)

// storedPair returns the two sites of an unpacked archive, which have not been started.
func storedPair(t *testing.T, dir string, flags ...string) (east, west *site) {
	east, west = newSite(t, "east", flags...), newSite(t, "west", flags...)
	east.nats, west.nats = "127.83.18.1:14391", "127.83.18.2:14392"
	east.adopt(filepath.Join(dir, east.name))
	west.adopt(filepath.Join(dir, west.name))
	return east, west
}

func openStoredSites(t *testing.T, r release, scrub scrubCheck) {
	dir, want := r.unpack(t, "sites")
	east, west := storedPair(t, dir)
	sites := map[string]*site{"east": east, "west": west}
	east.launch()
	west.launch()
	g := newGateway(t, []string{east.url()}, "--name", "host-1", "--cache", "writeback")
	if err := os.Rename(filepath.Join(dir, "gateway"), g.data()); err != nil {
		t.Fatal(err)
	}
	g.start()
	east.awaitReady(t)
	west.awaitReady(t)
	want.awaitContents(t, sites)
	scrub(east, "vms/db", 1)
	scrub(west, "vms/db", 1)

	if len(want.Moments) == 0 {
		t.Fatal("the archive names no moment")
	}
	for moment, sum := range want.Moments {
		for name, s := range sites {
			clone := "vms/" + name + "-" + sum[:8]
			s.must("clone", "vms/db", "--at", moment, clone)
			if err := (storedContent{image: clone + "/disk0", sum: sum}).check(s); err != nil {
				t.Errorf("the moment %s: %v", moment, err)
			}
		}
	}

	if job := query[struct{ State string }](east, "job", "info", "vms/gold/next"); job.State != "ready" {
		t.Fatalf("the active commit is %s, want ready", job.State)
	}
	committed := east.digest("vms/gold/next")
	east.mustUnused("job", "pivot", "vms/gold/next")
	await(t, waitTimeout, "the pivot arrives at west", func() error {
		return unless(west.digest("vms/gold/base") == committed, "the base has another content")
	})

	g.exports().put("vms/guest/disk", 0, textBlock("new"))
	await(t, waitTimeout, "a new write arrives at west", func() error { return west.holds("vms/guest/disk", "new") })
}

// storedCluster returns the nodes of the archive, which have not been started.
func storedCluster(t *testing.T, r release) (*cluster, storeManifest) {
	dir, want := r.unpack(t, "cluster")
	return storedNodes(t, dir), want
}

// storedNodes returns the nodes of an unpacked archive, which have not been started.
func storedNodes(t *testing.T, dir string) *cluster {
	c := &cluster{t: t}
	routes := []string{"127.83.18.11:16391", "127.83.18.12:16391", "127.83.18.13:16391"}
	for i, route := range routes {
		n := c.add("hub", route, routes)
		n.nats = fmt.Sprintf("127.83.18.%d:14391", 11+i)
		n.adopt(filepath.Join(dir, n.node()))
	}
	return c
}

// proveByScrub checks that a directory of an earlier release has unproven data until it is scrubbed, and no damage.
func (s *site) proveByScrub(directory string, copies int) {
	s.t.Helper()
	if before := s.scrubStatus(directory); before.UnprovenBytes == 0 || before.Last != nil || before.Overdue {
		s.t.Fatalf("%s at %s before a scrub: %+v", directory, s.name, before)
	}
	s.scrubWithoutFindings(directory, copies)
}

func (s *site) scrubStatus(directory string) *api.ScrubStatus {
	s.t.Helper()
	rows := query[struct{ Directories []overview.Row }](s, "status").Directories
	return rows[slices.IndexFunc(rows, func(r overview.Row) bool { return r.Directory == directory })].Scrub
}

// scrubWithoutFindings checks that a scrub finds no damage, and leaves all data proven.
func (s *site) scrubWithoutFindings(directory string, copies int) {
	s.t.Helper()
	r := whenIdle[api.ScrubResult](s, "scrub", directory, "--wait")
	if r.CheckedBytes == 0 || r.ScrubCounts != (api.ScrubCounts{CheckedBytes: r.CheckedBytes}) || len(r.Copies) < copies || r.NotScrubbed() != nil {
		s.t.Fatalf("the scrub of %s at %s: %+v", directory, s.name, r)
	}
	if after := s.scrubStatus(directory); after.UnprovenBytes != 0 || after.ProvenBytes == 0 {
		s.t.Errorf("%s at %s after a scrub: %+v", directory, s.name, after)
	}
}

// whenIdle is query for a command that starts a job. An archive grows older, so its site may begin with a scrub or a
// scheduled backup of its own.
func whenIdle[T any](s *site, args ...string) (reply T) {
	s.t.Helper()
	var r result
	await(s.t, waitTimeout, "no other job runs", func() error {
		r = s.run(append(args, "-o", "json")...)
		return unless(r.code != exitRefused, "%s", r)
	})
	if err := json.Unmarshal([]byte(r.stdout), &reply); err != nil || r.code != 0 {
		s.t.Fatalf("at %s: %s: %v", s.name, r, err)
	}
	return reply
}

func openStoredCluster(t *testing.T, r release, scrub scrubCheck) {
	const image = "vms/db/disk0"
	c, want := storedCluster(t, r)
	nodes := map[string]*site{}
	for _, n := range c.nodes {
		nodes[n.node()] = n
	}
	c.start(c.nodes...)
	want.awaitContents(t, nodes)

	c.awaitSynced("vms/db")
	scrub(c.nodes[0], "vms/db", 3)
	want.awaitContents(t, nodes)
	c.owner(image, c.nodes...).put(image, 0, textBlock("new"))
	for name, n := range nodes {
		await(t, waitTimeout, "a new write arrives at "+name, func() error { return n.holds(image, "new") })
	}
}

// storeManifest is the file expected.json of an archive.
type storeManifest struct {
	Sums    [][3]string       // site or node, image, SHA-256
	Blocks  [][3]any          // site or node, image, number of acknowledged blocks
	Moments map[string]string // the SHA-256 of vms/db/disk0 at a mark or position

	// Only the archive "protected" has these.
	Backups      map[string]string // the SHA-256 of vms/db/disk0 in each backup
	Gone         string            // the SHA-256 of vms/db/gone, which was removed
	Acknowledged int               // blocks of vms/db/load
}

// unpack unpacks an archive of the second release or a later one.
func (r release) unpack(t *testing.T, kind string) (dir string, want storeManifest) {
	t.Helper()
	dir = r.unpackWith(t, kind, &want)
	if len(want.Sums) == 0 || len(want.Blocks)+want.Acknowledged == 0 {
		t.Fatalf("expected.json: %+v", want)
	}
	return dir, want
}

// unpackWith is unpack for an expected.json of any form, which it decodes into want.
func (r release) unpackWith(t *testing.T, kind string, want any) (dir string) {
	t.Helper()
	archives, err := filepath.Glob("testdata/stores/" + r.commit[:7] + "*-" + kind + ".tar.gz")
	if err != nil || len(archives) != 1 {
		t.Fatalf("the archive %q of %s: %v, %v", kind, r.version, archives, err)
	}
	dir = unpackStore(t, archives[0], "tidemark-second.lock")
	text, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	if err == nil {
		err = json.Unmarshal(text, want)
	}
	if err != nil {
		t.Fatalf("expected.json: %v", err)
	}
	return dir
}

// awaitContents waits until each image has its content: replicas have to catch up, and a gateway has to deliver.
func (m storeManifest) awaitContents(t *testing.T, sites map[string]*site) {
	t.Helper()
	var all []storedContent
	for _, row := range m.Sums {
		all = append(all, storedContent{site: row[0], image: row[1], sum: row[2]})
	}
	for _, row := range m.Blocks {
		all = append(all, storedContent{site: row[0].(string), image: row[1].(string), blocks: int(row[2].(float64))})
	}
	for _, c := range all {
		await(t, waitTimeout, c.image+" at "+c.site+" is whole", func() error { return c.check(sites[c.site]) })
	}
}
