package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// scrubNode is a node whose files a test damages.
type scrubNode struct {
	siteUnderTest
	t    *testing.T
	data string
	args []string
}

func newScrubNode(t *testing.T, site, node string, args ...string) *scrubNode {
	data := t.TempDir()
	return &scrubNode{t: t, data: data, args: append(args, "--data", data, "--site", site, "--node", node)}
}

func (n *scrubNode) start() *scrubNode {
	n.serving = startServe(n.t, n.args...)
	return n
}

func (n *scrubNode) must(line string) string {
	n.t.Helper()
	return n.run(n.t, "", strings.Fields(line)...)
}

// eventually repeats a command until it succeeds and prints a text.
func (n *scrubNode) eventually(line, text string) {
	n.t.Helper()
	sitetest.Eventually(n.t, line+" prints "+text, func() bool {
		code, out, _ := n.try(n.t, "", strings.Fields(line)...)
		return code == 0 && strings.Contains(out, text)
	})
}

// awaitStored waits until a layer file has 1 MiB of a letter, and returns its name.
func (n *scrubNode) awaitStored(letter string) (layer string) {
	n.t.Helper()
	sitetest.Eventually(n.t, "a layer has the data", func() bool {
		layers, _ := filepath.Glob(filepath.Join(n.data, "replicas", "*", "layers", "*.img"))
		i := slices.IndexFunc(layers, func(name string) bool {
			data, _ := os.ReadFile(name)
			return bytes.HasPrefix(data, bytes.Repeat([]byte(letter), 1<<20))
		})
		if i >= 0 {
			layer = layers[i]
		}
		return i >= 0
	})
	return layer
}

// spoil changes some blocks of the layer that is filled with a letter.
func (n *scrubNode) spoil(letter string, blocks ...int64) {
	n.t.Helper()
	f, err := os.OpenFile(n.awaitStored(letter), os.O_WRONLY, 0)
	if err != nil {
		n.t.Fatal(err)
	}
	defer f.Close()
	for _, block := range blocks {
		if _, err := f.WriteAt([]byte("spoiled!"), block*4096+100); err != nil {
			n.t.Fatal(err)
		}
	}
}

// scrub scrubs vms/a, and checks the exit code and the counts.
func (n *scrubNode) scrub(code int, want api.ScrubCounts, flags ...string) (result api.ScrubResult) {
	n.t.Helper()
	got, out, messages := n.try(n.t, "", append([]string{"scrub", "vms/a", "--wait", "-o", "json"}, flags...)...)
	if err := json.Unmarshal([]byte(out), &result); err != nil || got != code || result.ScrubCounts != want {
		n.t.Fatalf("exit code %d, want %d and %+v: %s%s", got, code, want, out, messages)
	}
	return result
}

func (n *scrubNode) job() api.Job {
	n.t.Helper()
	return shownJSON[api.Job](n.t, n.siteUnderTest, "job", "info", "vms/a")
}

const fillDisk = "image fill vms/a/disk --offset 0 --length 1MiB --pattern 61"

func (n *scrubNode) createDisk() {
	n.t.Helper()
	n.must("pool create vms")
	n.must("image create vms/a/disk --size 1MiB --object-size 64KiB")
	n.must(fillDisk)
}

func TestScrubAtPrimaryAndReplica(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newScrubNode(t, "east", "e1").start(), newScrubNode(t, "west", "w1").start()
	(&twoSites{t: t, east: east.serving, west: west.serving}).mirror("vms/a")
	east.must(fillDisk)
	east.must("snap create vms/a/disk@s")
	west.eventually("snap list vms/a/disk", "@s")

	east.spoil("a", 1, 200)
	east.scrub(0, api.ScrubCounts{CheckedBytes: 1 << 20, RepairedBlocks: 2})
	west.spoil("a", 7)
	west.scrub(0, api.ScrubCounts{CheckedBytes: 1 << 20, RepairedBlocks: 1})

	east.spoil("a", 9)
	west.spoil("a", 9)
	where := east.scrub(1, api.ScrubCounts{CheckedBytes: 1 << 20, DamagedBlocks: 1}).Copies[0].Damaged
	if len(where) != 1 || !strings.Contains(where[0], "disk@s") || !strings.Contains(where[0], "36864") {
		t.Errorf("the damage is at %q", where)
	}
	const series = `tidemark_last_scrub_blocks{directory="vms/a",outcome="damaged",pool="vms",role="master"} 1`
	if metrics := fetch(t, "http://"+east.values["http"]+"/metrics"); !strings.Contains(metrics, series) {
		t.Errorf("no %s in %s", series, metrics)
	}
}

func TestScrubReadsLocalImages(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n := newScrubNode(t, "east", "n1").start()
	n.createDisk()
	n.must("image create vms/a/swap --size 1MiB")
	n.must("image feature enable vms/a/swap local")
	n.must("image fill vms/a/swap --offset 0 --length 1MiB --pattern 62")
	n.spoil("b", 3)
	local := n.scrub(1, api.ScrubCounts{CheckedBytes: 2 << 20, DamagedBlocks: 1}).Copies[1]
	if !local.Local || len(local.Damaged) != 1 || !strings.Contains(local.Damaged[0], "swap") {
		t.Errorf("%+v", local)
	}
	n.must("image fill vms/a/swap --offset 0 --length 1MiB --pattern 63")
	n.awaitStored("c")
	n.scrub(0, api.ScrubCounts{CheckedBytes: 2 << 20})
}

func TestScrubAndItsWaitOutliveARestart(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n := newScrubNode(t, "east", "n1", "--nats-listen", sitetest.FreeAddress(t)).start()
	n.createDisk()
	n.spoil("a", 2)
	waiting, ended := *n, make(chan string, 1)
	go func() {
		code, out, messages := waiting.try(t, "", "scrub", "vms/a", "--wait", "--bandwidth", "1")
		ended <- fmt.Sprint("exit ", code, ": ", out, messages)
	}()
	n.eventually("job info vms/a -o json", `"cur": 65536,`)
	n.stop(t)
	n.start().eventually("job info vms/a -o json", `"cur": 131072,`) // the next object, not the first again
	n.must("job limit vms/a unlimited")
	if got := <-ended; !strings.HasPrefix(got, "exit 1") || !strings.Contains(got, "1MiB checked, 0 blocks repaired, 1 damaged") {
		t.Error(got)
	}
}

func TestScrubOutlivesAFailOver(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newScrubNode(t, "east", "e1").start(), newScrubNode(t, "west", "w1").start()
	(&twoSites{t: t, east: east.serving, west: west.serving}).mirror("vms/a")
	east.must(fillDisk)
	east.must("snap create vms/a/disk@s")
	west.eventually("snap list vms/a/disk", "@s")
	for _, n := range []*scrubNode{east, west} {
		n.must("scrub vms/a --bandwidth 1")
	}
	west.must("mirror verify vms/a")
	east.must("mirror demote vms/a")
	west.eventually("mirror promote vms/a", "")
	for _, n := range []*scrubNode{east, west} {
		n.scrub(0, api.ScrubCounts{CheckedBytes: 1 << 20}, "--bandwidth", "0")
		if jobs := n.must("job list vms/a"); !strings.Contains(jobs, "scrub-1") || strings.Contains(jobs, "scrub-2") {
			t.Error(jobs)
		}
	}
}

func TestScrubOutlivesAResync(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newScrubNode(t, "east", "e1").start(), newScrubNode(t, "west", "w1").start()
	(&twoSites{t: t, east: east.serving, west: west.serving}).mirror("vms/a")
	east.must(fillDisk)
	west.awaitStored("a")
	west.must("scrub vms/a --bandwidth 1")
	west.eventually("job info vms/a -o json", `"cur": 65536,`)
	west.must("mirror resync vms/a")
	sitetest.Eventually(t, "the resync completes", func() bool {
		jobs := shownJSON[[]api.Job](t, west.siteUnderTest, "job", "list", "vms/a")
		return slices.ContainsFunc(jobs, func(j api.Job) bool { return j.Type == events.JobResync && j.Ending == events.JobCompleted })
	})
	west.scrub(0, api.ScrubCounts{CheckedBytes: 1 << 20}, "--bandwidth", "0")
	if jobs := west.must("job list vms/a"); !strings.Contains(jobs, "scrub-1") || strings.Contains(jobs, "scrub-2") {
		t.Error(jobs)
	}
}

func TestScrubAtADelayedReplica(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newScrubNode(t, "east", "e1").start(), newScrubNode(t, "west", "w1").start()
	(&twoSites{t: t, east: east.serving, west: west.serving}).mirror("vms/a")
	east.must(fillDisk)
	east.must("snap create vms/a/disk@s")
	west.eventually("snap list vms/a/disk", "@s")
	west.must("mirror set vms/a --delay 1h")
	west.stop(t)
	east.must("image fill vms/a/disk --offset 0 --length 1MiB --pattern 62")
	west.start().spoil("a", 7)
	west.scrub(0, api.ScrubCounts{CheckedBytes: 1 << 20, RepairedBlocks: 1})
}

func TestScrubRunsByItself(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n := newScrubNode(t, "east", "n1").start()
	n.createDisk()
	n.awaitStored("a")
	n.must("pool set vms --scrub-every 1s")
	n.eventually("status --all", "1MiB checked")
	if job := n.job(); job.Type != events.JobScrub || !job.Automatic {
		t.Errorf("%+v", job)
	}
}

// startScrubCluster starts the nodes n1 to n3 of a site.
func startScrubCluster(t *testing.T) (nodes []*scrubNode) {
	if tier.RaceDetector {
		t.Skip("under the race detector, three whole nodes in a process that runs other tests cannot renew their leases in time")
	}
	f := newNodeFolders(t, 3)
	for i, route := range f.routes {
		n := newScrubNode(t, "east", fmt.Sprint("n", i+1), "--cluster-listen", route, "--cluster-join", strings.Join(f.routes, ","))
		n.serving, nodes = launchServe(t, n.args...), append(nodes, n)
	}
	for _, n := range nodes {
		n.values["nats"] = f.natsOf(n.serving)
	}
	return nodes
}

func TestScrubOfASoftCopy(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	nodes := startScrubCluster(t)
	first, soft := nodes[0], 0
	first.must("pool create vms")
	first.must("pool set vms --masters 1")
	first.must("image create vms/a/disk --size 1MiB --object-size 64KiB")
	first.must(fillDisk)
	if shownJSON[struct{ Node string }](t, first.siteUnderTest, "dir", "info", "vms/a").Node == "n1" {
		soft = 1
	}
	first.eventually(fmt.Sprint("cluster set vms/a --wait --soft-master n", soft+1), "")
	nodes[soft].spoil("a", 5)
	first.scrub(0, api.ScrubCounts{CheckedBytes: 2 << 20, RepairedBlocks: 1})
}

func TestScrubOfThreeMasters(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	nodes := startScrubCluster(t)
	first := nodes[0]
	first.createDisk()
	first.eventually("cluster set vms/a --masters 3", "")
	first.eventually("cluster status vms/a", "masters_synced")
	for i, n := range nodes {
		n.spoil("a", int64(i), int64(100+i))
	}
	if result := first.scrub(0, api.ScrubCounts{CheckedBytes: 3 << 20, RepairedBlocks: 6}); len(result.Copies) != 3 {
		t.Errorf("%+v", result)
	}
	for i, n := range nodes {
		n.spoil("a", int64(10+i), int64(10+(i+1)%3)) // each has one good copy
	}
	first.must("scrub vms/a --wait")
	for _, n := range nodes {
		n.awaitStored("a")
	}
}

func TestStatusSaysHowMuchIsProven(t *testing.T) {
	row := func(name string, s api.ScrubStatus) overview.Row {
		return overview.Row{Directory: name, Mapping: overview.Mapped, Scrub: &s}
	}
	rows := []overview.Row{row("vms/new", api.ScrubStatus{ProvenBytes: 1}), row("vms/old", api.ScrubStatus{ProvenBytes: 1 << 40, UnprovenBytes: 4096})}
	var out strings.Builder
	table := term.NewTable(&out, 0)
	scrubRows(table, rows)
	table.Flush()
	if text := out.String(); strings.Contains(text, "vms/new") || !strings.Contains(text, "99%") || !strings.Contains(text, "tidemark scrub vms/old") || !rows[1].Healthy() {
		t.Error(text)
	}
	out.Reset()
	table = term.NewTable(&out, 0)
	scrubRows(table, []overview.Row{row("vms/alone", api.ScrubStatus{ProvenBytes: 1, UnprovenBytes: 3, ProvisionalBytes: 3})})
	table.Flush()
	if text := out.String(); !strings.Contains(text, "25% (100% with checksums)") || strings.Contains(text, "tidemark scrub") {
		t.Error(text)
	}
}
