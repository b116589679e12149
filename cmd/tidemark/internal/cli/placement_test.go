package cli

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// Sums count mapped directories. Idle nodes have none, and dead nodes are marked.
func TestDistribution(t *testing.T) {
	instances := []api.Instance{
		{Node: "n2", Service: events.ServiceReplayer},
		{Node: "n2", Service: events.ServiceJournal},
		{Node: "idle", Service: events.ServiceReplayer},
		{Node: "half", Service: events.ServiceJournal},
	}
	got := distribution([]api.Directory{
		{MappedTo: "n2", Node: "n2", Role: events.Slave, OldCopies: []api.OldCopy{{Node: "idle", Bytes: 3}, {Node: "gone", Bytes: 5}}},
		{MappedTo: "n1", Role: events.Master, State: overview.Stalled},
		{Role: events.Slave, State: overview.Stalled},
		{MappedTo: "n2", Role: events.Slave, State: "mapping", OldCopies: []api.OldCopy{{Node: "idle", Bytes: 7}}},
		{MappedTo: "n2", Node: "n2", Role: events.Master},
		{MappedTo: "half", Role: events.Slave},
	}, instances)
	want := []nodeShare{
		{"half", nodeDead, 1, 0, 1, 0, 0},
		{"idle", nodeLive, 0, 0, 0, 2, 10},
		{"n1", nodeDead, 1, 1, 0, 0, 0},
		{"n2", nodeLive, 3, 1, 2, 0, 0},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
	if got := distribution(nil, nil); got == nil || len(got) != 0 {
		t.Errorf("of nothing: %#v", got)
	}
}

// An old copy of unknown size is not shown as empty.
func TestSizeOfOldCopies(t *testing.T) {
	for size, want := range map[uint64]string{0: "of unknown size; ", 4 << 20: "about 4MiB; "} {
		var out bytes.Buffer
		rows := term.NewTable(&out, 0)
		dirmapRows(rows, api.Directory{Name: "vms/a", OldCopies: []api.OldCopy{{Node: "n1", Bytes: size}}})
		if err := rows.Flush(); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(out.String(), want) {
			t.Errorf("%d bytes are shown as %s", size, &out)
		}
	}
}

// The suggested command to resume a paused directory names the site that printed it, because the other site has a
// directory of that name too.
func TestResumeIsSaidToItsSite(t *testing.T) {
	var out bytes.Buffer
	c := &cli{Out: &out}
	c.site.chosen = &contexts.Context{URLs: []string{"nats://west"}}
	c.Redirect = func(text prose.Text) string { return (&advice{cli: c}).redirect(t.Context(), text) }
	d := api.Directory{Name: "vms/a", Role: events.Slave, Paused: true}
	if err := c.Show(d, func(rows *term.Table) { dirmapRows(rows, d) }); err != nil {
		t.Fatal(err)
	}
	if want := "`tidemark --nats-url nats://west mirror resume vms/a`"; !strings.Contains(out.String(), want) {
		t.Errorf("it says %s", &out)
	}
}

// The reports of nodes are added up. A node that has not reported yet is left out; one that hangs
// is not.
func TestDaemons(t *testing.T) {
	east := api.Peer{Peer: "beef", Site: "east"}
	replayer := func(node string) api.Instance {
		return api.Instance{Node: node, Service: events.ServiceReplayer, Incarnation: "of " + node, Since: 7}
	}
	m := overview.Map{
		Pools: []api.Pool{{Pool: "a", Mirroring: true}, {Pool: "b", Mirroring: true}, {Pool: "off"}},
		Peers: []overview.PoolPeer{{Pool: "a", Peer: east}},
		Directories: []api.Directory{
			{ID: "1", Pool: "a", MappedTo: "n1"}, {ID: "2", Pool: "a", MappedTo: "n1"}, {ID: "3", Pool: "b", MappedTo: "n1"}, {ID: "4", Pool: "a"},
		},
	}
	m.Site.Instances = []api.Instance{replayer("n1"), replayer("n2"), replayer("new"), replayer("stuck")}
	state := func(id events.DirectoryID, node string, failures, recoveries uint64) api.ReportedStatus {
		return api.ReportedStatus{ID: id, Node: node, Failures: failures, Recoveries: recoveries}
	}
	reports := overview.Reports{
		Statuses: map[events.DirectoryID]api.ReportedStatus{
			"1": state("1", "n1", 2, 1), "2": state("2", "n1", 1, 1), "3": state("3", "n1", 0, 0), "gone": state("gone", "n1", 9, 9),
		},
		Held:   map[[2]string]int{{"n1", events.ServiceReplayer}: 3, {"n2", events.ServiceReplayer}: 0},
		Silent: []overview.Silence{{Instance: replayer("stuck"), Err: errors.New("no answer in time")}},
	}
	node := func(name, problem string, all daemonCounts, pools ...daemonPool) daemon {
		return daemon{
			Node: name, Services: []string{events.ServiceReplayer}, Since: 7, daemonCounts: all, Pools: pools, Error: problem,
			Instances: []daemonInstance{{events.ServiceReplayer, "of " + name, 7}},
		}
	}
	pools := func(a, b daemonCounts) []daemonPool {
		return []daemonPool{{"a", a, []api.Peer{east}}, {"b", b, []api.Peer{}}}
	}
	none := daemonCounts{}
	want := []daemon{
		node("n1", "", daemonCounts{3, 3, 2}, pools(daemonCounts{2, 3, 2}, daemonCounts{1, 0, 0})...),
		node("n2", "", none, pools(none, none)...),
		node("stuck", "its replayer service does not answer", none, pools(none, none)...),
	}
	if got := daemonsOf(m, reports); !reflect.DeepEqual(got, want) {
		t.Errorf("%+v\nwant %+v", got, want)
	}
	if got := daemonsOf(overview.Map{Pools: m.Pools}, overview.Reports{}); got == nil || len(got) != 0 {
		t.Errorf("of no node: %#v", got)
	}
}

// directory shows one directory as the map has it.
func (s siteUnderTest) directory(t *testing.T, name string) api.Directory {
	t.Helper()
	return shownJSON[api.Directory](t, s, "mirror", "dirmap", name)
}

// daemons lists the nodes, by name.
func (s siteUnderTest) daemons(t *testing.T) map[string]daemon {
	t.Helper()
	nodes := map[string]daemon{}
	for _, d := range shownJSON[[]daemon](t, s, "mirror", "daemons") {
		nodes[d.Node] = d
	}
	return nodes
}

// shares adds up what the nodes of a pool have, by their names, and demands that what is not
// live has been marked.
func (s siteUnderTest) shares(t *testing.T, pool string) (nodes map[string]nodeShare, sum int) {
	t.Helper()
	nodes = map[string]nodeShare{}
	for _, n := range shownJSON[[]nodeShare](t, s, "mirror", "distribution", pool) {
		nodes[n.Node] = n
		sum += n.Directories
	}
	return nodes, sum
}

// A node that starts before its site's NATS server joins by itself and is idle. No node is listed
// until one reports.
func TestNodeBeforeItsSite(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	address := sitetest.FreeAddress(t)
	early := launchServe(t, "--data", t.TempDir(), "--node", "n1", "--nats-url", "nats://"+address)
	sitetest.Eventually(t, "it waits", func() bool { return strings.Contains(early.log.String(), "waiting for NATS") })
	site := siteUnderTest{startServe(t, "--data", t.TempDir(), "--site", "east", "--services", "policy,notifier", "--nats-listen", address)}
	sitetest.Eventually(t, "the node is there", func() bool {
		n, ok := site.daemons(t)["n1"]
		return ok && n.Directories == 0 && len(n.Instances) == 2 && len(n.Pools) == 0
	})
	<-early.ready
	early.stop(t)
	sitetest.Eventually(t, "the node is gone", func() bool { return site.run(t, "", "mirror", "daemons", "-o", "json") == "[]\n" })
	if out := site.run(t, "", "mirror", "daemons"); strings.Count(out, "\n") != 1 {
		t.Errorf("of no node: %s", out)
	}
}

// A node that cannot open a directory says why, and goes on by itself as soon as it can. Removing
// the directory clears the error.
func TestNodeCannotBegin(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	p := mirroredPair(t)
	data := t.TempDir()
	west := siteUnderTest{startServe(t, "--data", data, "--site", "north", "--node", "n1")}
	west.run(t, "", "pool", "create", "vms")
	token := p.must(p.east, "", "mirror", "peer", "create-token", "vms")
	west.run(t, token, "mirror", "peer", "import-token", "vms")
	p.must(p.east, "", "image", "create", "vms/a/disk", "--size", "1MiB")
	replicas := filepath.Join(data, "replicas")
	if err := os.RemoveAll(replicas); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(replicas, []byte("in the way"), 0o600); err != nil {
		t.Fatal(err)
	}
	west.run(t, "", "mirror", "add", "vms/a")
	sitetest.Eventually(t, "the map says why", func() bool {
		d := west.directory(t, "vms/a")
		return d.State == "mapping" && strings.Contains(d.Error.String(), "replicas")
	})
	if out := west.run(t, "", "status"); !strings.Contains(out, "ATTENTION  vms/a") {
		t.Errorf("nothing of it in the site's status: %s", out)
	}
	// What may be left of a copy cannot be removed either: that is said, and goes on.
	west.run(t, "", "mirror", "remove", "vms/a")
	if d := west.directory(t, "vms/a"); d.State != "unmapping" || !strings.Contains(d.Error.String(), "replicas") {
		t.Errorf("its copy cannot be removed: %+v", d)
	}
	if code, _, messages := west.try(t, "", "mirror", "add", "vms/a"); code != 5 || !strings.Contains(messages, "being removed") {
		t.Errorf("added while it is removed: exit code %d, %s", code, messages)
	}
	if err := os.Remove(replicas); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "it is removed", func() bool {
		code, _, _ := west.try(t, "", "mirror", "dirmap", "vms/a")
		return code == 3
	})
	if out := west.run(t, "", "status"); strings.Contains(out, "vms/a") {
		t.Errorf("removed, it is in the site's status: %s", out)
	}
	west.run(t, "", "mirror", "add", "vms/a")
	sitetest.Eventually(t, "it is followed", func() bool {
		return shownJSON[[]overview.Mirror](t, west, "mirror", "status", "vms/a")[0].State == "replaying"
	})
	if d := west.directory(t, "vms/a"); d.State != overview.Mapped || d.Error != "" {
		t.Errorf("followed: %+v", d)
	}
}

// The map shows real nodes as they join and leave.
func TestNodesComeAndGo(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	site := siteUnderTest{startServe(t, "--data", t.TempDir(), "--site", "east", "--services", "policy,notifier")}
	site.run(t, "", "pool", "create", "vms")
	for _, d := range []string{"a", "b", "c", "d"} {
		site.run(t, "", "dir", "create", "vms/"+d)
	}
	if d := site.directory(t, "vms/a"); d.State != overview.Stalled || d.Reason == "" || d.InstanceID != "" || d.LastShuffled != 0 {
		t.Errorf("without a node: %+v", d)
	}
	if nodes, sum := site.shares(t, "vms"); len(nodes) != 0 || sum != 0 {
		t.Errorf("without a node: %+v", nodes)
	}
	first := startServe(t, "--data", t.TempDir(), "--node", "n1", "--nats-url", site.values["nats"], "--services", "journal,replayer")
	sitetest.Eventually(t, "n1 has them all", func() bool {
		n := site.daemons(t)["n1"]
		return n.Directories == 4 && len(n.Pools) == 1 && n.Pools[0].Directories == 4
	})
	d := site.directory(t, "vms/a")
	if d.State != overview.Mapped || d.MappedTo != "n1" || d.InstanceID != site.daemons(t)["n1"].Instances[0].InstanceID || d.LastShuffled == 0 {
		t.Errorf("at n1: %+v", d)
	}
	second := startServe(t, "--data", t.TempDir(), "--node", "n2", "--nats-url", site.values["nats"], "--services", "journal,replayer")
	sitetest.Eventually(t, "both are there", func() bool {
		nodes, sum := site.shares(t, "vms")
		return len(nodes) == 2 && sum == 4 && nodes["n1"].State == nodeLive && nodes["n2"].State == nodeLive
	})
	site.run(t, "", "dir", "create", "vms/e")
	first.stop(t)
	sitetest.Eventually(t, "n2 has them all", func() bool {
		nodes, sum := site.shares(t, "vms")
		return len(nodes) == 1 && sum == 5 && nodes["n2"].Primaries == 5
	})
	second.stop(t)
	sitetest.Eventually(t, "n2 is marked", func() bool {
		nodes, sum := site.shares(t, "vms")
		return len(nodes) == 1 && sum == 5 && nodes["n2"].State == nodeDead
	})
	sitetest.Eventually(t, "they wait for a node", func() bool {
		d := site.directory(t, "vms/a")
		return d.State == overview.Stalled && d.MappedTo == "n2" && d.Reason != ""
	})
}
