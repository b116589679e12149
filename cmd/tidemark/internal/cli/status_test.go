package cli

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

func testSite() siteStatus {
	primary := overview.MirrorOf(api.Directory{Name: "vms/a", State: overview.Mapped, Role: events.Master, Node: "n1"}, api.Status{
		Node: "n1", Role: events.Master, Primary: "east", State: "ready", Tag: 4097, Owner: "east",
		Position: events.Mark{Position: events.At(4097, 7)}, Applied: events.Mark{Position: events.At(4097, 5)},
		Followers: []api.Follower{{ID: "west.n2", Role: events.Slave, State: events.ClientConnected, Position: events.At(4097, 3), Entries: 4, Bytes: 4096}},
	})
	lagging := overview.MirrorOf(api.Directory{Name: "vms/b", State: overview.Mapped, Role: events.Slave, Node: "n1"}, api.Status{
		Node: "n1", Role: events.Slave, Primary: "west", State: "replaying", Tag: 4098, Owner: "west",
		Position: events.Mark{Position: events.At(4098, 9)}, Applied: events.Mark{Position: events.At(4098, 5)},
		Lag: api.Lag{Entries: 4, Bytes: 1 << 20, Seconds: 12.34},
	})
	unhosted := overview.Unreported(api.Directory{Name: "vms/c", State: overview.Stalled, Role: events.Master},
		fault.New(fault.Timeout, "no node hosts directory vms/c"), true)
	broken := overview.MirrorOf(api.Directory{Name: "vms/d", State: overview.Mapped}, api.Status{Role: events.Slave, State: "split_brain", Error: "both sites wrote"})
	site := siteStatus{
		Site:  siteName{"east", "u-u-i-d", 1},
		Nodes: nodesOf([]api.Instance{{Node: "n2", Service: "journal"}, {Node: "n1", Service: "replayer"}, {Node: "n1", Service: "journal"}}),
		Pools: []api.Pool{{Pool: "vms", Mirroring: true, Directories: 4, Peers: 1}},
		Directories: []overview.Row{
			{Mirror: primary, Mapping: overview.Mapped, Durability: "sync", Bytes: 95, BytesLimit: 100},
			{Mirror: lagging, Mapping: overview.Mapped},
			{Mirror: unhosted, Mapping: overview.Stalled},
			{Mirror: broken, Mapping: overview.Mapped},
		},
		Peers: []overview.PoolPeer{{Pool: "vms", Site: "west", URL: "nats://u:secret@h:4222", Direction: events.ReceiveAndSend}},
	}
	alive := overview.Map{Site: api.Site{Instances: []api.Instance{{Node: "n1"}}}, Pools: site.Pools}
	survey := overview.Survey{Map: alive, Rows: site.Directories}
	site.setAttention(survey.Warnings())
	site.Causes, site.Protection = survey.Causes(survey.Warnings()), survey.Protection()
	return site
}

func TestStatusPutsFirstWhatNeedsAttention(t *testing.T) {
	var got []string
	for _, w := range testSite().Attention {
		got = append(got, w.What+": "+w.Message.String())
	}
	want := []string{
		"vms/d: split_brain: both sites wrote",
		"vms/c: stalled: no node hosts directory vms/c",
		"vms/a: its journal is almost full: 95B of 100B",
		"vms/b: lagging: 12.3s behind its primary (4 entries, 1MiB)",
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("attention:\n%s", strings.Join(got, "\n"))
	}
}

func TestStatusTable(t *testing.T) {
	var out bytes.Buffer
	c := &cli{Out: &out, Format: term.FormatTable}
	site := testSite()
	if err := c.Show(site, site.table); err != nil {
		t.Fatal(err)
	}
	want := `CRITICAL  site east: 4 problems, in 4 of 4 directories

ATTENTION  vms/d  split_brain: both sites wrote  see how: tidemark mirror status vms/d
ATTENTION  vms/c  stalled: no node hosts directory vms/c  start a node with its copy
ATTENTION  vms/a  its journal is almost full: 95B of 100B  see which copy it waits for: tidemark journal status vms/a
ATTENTION  vms/b  lagging: 12.3s behind its primary (4 entries, 1MiB)  check the link, and the disk here; see whether it catches up: tidemark mirror status vms/b

site:  east
node:  n1  journal replayer  since 0001-01-01T00:00:00Z
node:  n2  journal           since 0001-01-01T00:00:00Z

POOL  DIRECTORIES  COPIES   OLDEST REPLICA        OLDEST SNAPSHOT  OLDEST BACKUP
vms   4            unknown  1 without, 3 unknown  unknown          unknown

POOL  MIRRORING  DIRECTORIES  WITH PROBLEMS  PEERS
vms   on         4            4              1

DIRECTORY  ROLE     PRIMARY  STATE        POSITION  BEHIND           NODE  DURABILITY  JOURNAL
vms/a      primary  east     ready        4097.7    0                n1    sync        95B
vms/b      replica  west     replaying    4098.5    4 entries, 1MiB  n1    -           0B
vms/c      primary  -        stalled      0.0       0                -     -           0B
vms/d      replica  -        split_brain  0.0       0                -     -           0B

PEER  POOL  DIRECTION  URL
west  vms   rx-tx      nats://u:xxxxx@h:4222
`
	if out.String() != want {
		t.Errorf("status:\n%s", out.String())
	}
}

func TestMirrorStates(t *testing.T) {
	site := testSite()
	a, b := site.Directories[0].Mirror, site.Directories[1].Mirror
	if a.State != overview.Stopped || a.Position != events.At(4097, 7) || len(a.Nodes) != 1 || a.Nodes[0].Entries != 4 {
		t.Errorf("a primary is shown as %+v", a)
	}
	if b.State != "replaying" || b.Position != events.At(4098, 5) || b.Received != events.At(4098, 9) || len(b.Nodes) != 1 {
		t.Errorf("a replica is shown as %+v", b)
	}
}

func TestErrorsAreOneLine(t *testing.T) {
	var messages bytes.Buffer
	c := &cli{Messages: &messages, Format: term.FormatTable}
	c.printError(errors.New("first\n\tsecond"), nil)
	if messages.String() != "tidemark: first second\n" {
		t.Errorf("%q", messages.String())
	}
	messages.Reset()
	c.printError(fault.New(fault.SplitBrain, "two <histories>"), []string{"-o", "json"})
	if messages.String() != "{\"error\":{\"code\":\"split_brain\",\"message\":\"two \\u003chistories\\u003e\"}}\n" {
		t.Errorf("%q", messages.String())
	}
}

// What is known of a site is shown although its policy service is down.
func TestStatusWithoutPolicy(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	hub := startServe(t, "--data", data, "--site", "east", "--node", "n1", "--services", "journal,replayer,notifier")
	at := hub.values["nats"]
	policy := startServe(t, "--data", data, "--node", "n1", "--services", "policy", "--nats-url", at)
	must := func(args ...string) string {
		t.Helper()
		code, out, messages := tidemark(t, "", append(args, "--nats-url", at)...)
		if code != 0 {
			t.Fatalf("%v: exit code %d: %s", args, code, messages)
		}
		return out
	}
	must("pool", "create", "vms")
	must("image", "create", "vms/prod/disk", "--size", "1MiB")
	before := must("mirror", "status", "vms")
	policy.stop(t)
	if after := must("mirror", "status", "vms"); after != before {
		t.Errorf("mirror status without policy:\n%s\nwith it:\n%s", after, before)
	}
	all := must("status", "--all")
	for _, want := range []string{
		"ATTENTION  policy  no answer: this status was read from the log, and nothing can be changed  start the policy service of a node",
		"site:  east", "vms   off        1            0              0", "vms/prod   primary  east     ready",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("status does not say %q:\n%s", want, all)
		}
	}
	if code, _, _ := tidemark(t, "", "mirror", "status", "none", "--nats-url", at); code != 3 {
		t.Errorf("a pool that is not there: exit code %d", code)
	}
	if code, _, _ := tidemark(t, "", "pool", "create", "more", "--nats-url", at, "--timeout", "2s"); code != 6 {
		t.Errorf("a change without policy: exit code %d", code)
	}
}

// A name with a bar must not become performance data.
func TestCheckResultIsOneLineWithOneBar(t *testing.T) {
	site := siteStatus{Site: siteName{Name: "east"}, worstLag: 1.5}
	site.setAttention([]overview.Warning{{Rank: condition.Lagging, What: "vms/a|x=1", Message: "two\nlines"}})
	var out bytes.Buffer
	err := (&cli{Out: &out}).showCheck(checkNagios, site, nil)
	want := "TIDEMARK WARNING - east: vms/a¦x=1: two lines | critical=0;;0;0 warning=1;0;;0 directories=0;;;0 lag=1.5s;;;0\n"
	if out.String() != want || !errors.Is(err, pluginStateError{pluginWarning}) {
		t.Errorf("%q, %v", &out, err)
	}
}

// A check that cannot be made is unknown, whatever is wrong.
func TestCheckWithoutAnAnswer(t *testing.T) {
	for line, want := range map[string]int{
		"--check": 6, "--check=true": 6, "--check=nagios": 3, "--check Nagios": 3, "--nonsense --check=nagios": 3, "--check=nagios --timeout 0": 3,
	} {
		code, out, _ := tidemark(t, "", strings.Fields("status --nats-url nats://127.0.0.1:1 "+line)...)
		if code != want || !strings.HasPrefix(out, "TIDEMARK UNKNOWN - ") || strings.Count(out, "\n") != 1 {
			t.Errorf("%s: exit code %d: %q", line, code, out)
		}
	}
}

// Both sites say, before a fail-over needs it, that one of them cannot be reached back.
func TestStatusTellsOfPeers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := startNeighbour(t, "east"), startNeighbour(t, "west")
	west.stop(t)
	west.start("west", "--advertise", "tls"+east.values["nats"][len("nats"):]) // where TLS is not spoken
	for _, g := range []*neighbour{east, west} {
		g.must("", "pool", "create", "p")
	}
	west.must(east.must("", "mirror", "peer", "create-token", "p"), "mirror", "peer", "import-token", "p")
	east.eventually("it cannot reach west", "this site cannot reach it at tls://", true, "status")
	west.eventually("it is not reached back", "it cannot reach this site at tls://", true, "status")
	west.must("", "mirror", "peer", "remove", "p", "east")
	east.eventually("it says who ended it", "site west ended the mirroring", true, "status")
}

func TestStatusReportsDamagedBlocksUntilTheyAreRemoved(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := damagedSite(t, events.StreamLifecycle)
	s := startServe(t, "--data", data, "--node", "n1")
	folder := filepath.Join(data, "nats", "damaged", events.StreamLifecycle)
	if code, out, messages := tidemark(t, "", "status", "--check", "--nats-url", s.values["nats"]); code == 0 || !strings.Contains(out+messages, folder) {
		t.Errorf("exit code %d: %s%s", code, out, messages)
	}
	if err := os.RemoveAll(folder); err != nil {
		t.Fatal(err)
	}
	if _, out, _ := tidemark(t, "", "status", "-o", "json", "--nats-url", s.values["nats"]); strings.Contains(out, folder) {
		t.Errorf("after the removal: %s", out)
	}
}
