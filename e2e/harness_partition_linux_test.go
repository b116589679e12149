package e2e_test

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// partition is a cluster with a directory of three masters, and hosts for its clients, each in a network namespace. A cut
// drops all packets between two of them. This process reaches all, whatever is cut.
type partition struct {
	t       *testing.T
	cluster *cluster
	members []*machine
	// nodes are the members by letter: o owned the directory before the cut, and p and r are the others. A link is named
	// by the letters of its ends.
	nodes map[rune]*machine
	hosts []*machine
	cuts  map[[2]*machine]func() // how to heal each direction
}

func newPartition(t *testing.T, hosts int) *partition {
	need(t, "ip", "ss")
	if os.Geteuid() != 0 {
		sitetest.Missing(t, "only root makes network namespaces")
	}
	secret := filepath.Join(t.TempDir(), "cluster.secret")
	if err := os.WriteFile(secret, []byte(rand.Text()+rand.Text()), 0o600); err != nil {
		t.Fatal(err)
	}
	machines := newNetwork(t, 3+hosts)
	n := &partition{t: t, cluster: &cluster{t: t}, members: machines[:3], hosts: machines[3:], cuts: map[[2]*machine]func(){}}
	var routes []string
	for _, m := range n.members {
		routes = append(routes, m.address+":6222")
	}
	for i, m := range n.members {
		m.site = n.cluster.add("east", routes[i], routes, "--cluster-secret-file", secret, "--insecure")
		m.nats, m.http, m.within = m.address+":4222", m.address+":8080", m.inside()
	}
	n.cluster.startWithImage()
	n.cluster.awaitWhole(clusterDirectory)
	n.nameNodes()
	return n
}

// nameNodes gives the nodes their letters, after the present owner.
func (n *partition) nameNodes() {
	owner := slices.Index(n.cluster.nodes, n.cluster.owner(clusterImage, n.cluster.nodes...))
	n.nodes = map[rune]*machine{}
	for i, letter := range "opr" {
		n.nodes[letter] = n.members[(owner+i)%len(n.members)]
	}
}

// onlyReach ends a host's connections to all nodes but one, and makes new ones fail at once.
func (n *partition) onlyReach(host *machine, letter rune) (undo func()) {
	others := slices.DeleteFunc(slices.Clone(n.members), func(m *machine) bool { return m == n.nodes[letter] })
	for _, other := range others {
		host.ip("route", "add", "unreachable", other.address)
		runTool(n.t, "", "ip", "netns", "exec", host.space, "ss", "-K", "dst", other.address)
	}
	return func() {
		for _, other := range others {
			host.ip("route", "del", "unreachable", other.address)
		}
	}
}

// connectTo leaves the gateway of a host with one connection, to the given node.
func (n *partition) connectTo(host *machine, letter rune) {
	defer n.onlyReach(host, letter)()
	await(n.t, waitTimeout, "a gateway is connected only to "+n.nodes[letter].node(), func() error {
		out, err := exec.Command("ip", "netns", "exec", host.space, "ss", "-Htn", "state", "established").Output()
		lines := strings.Count(string(out), "\n")
		return unless(err == nil && lines > 0 && lines == strings.Count(string(out), n.nodes[letter].nats), "%s, %v", out, err)
	})
}

func (n *partition) cut(a, b *machine) {
	n.cuts[[2]*machine{a, b}], n.cuts[[2]*machine{b, a}] = a.mute(b), b.mute(a)
}

func (n *partition) cutNodes(links ...string) {
	for _, link := range links {
		n.cut(n.nodes[rune(link[0])], n.nodes[rune(link[1])])
	}
}

func (n *partition) heal() {
	for _, heal := range n.cuts {
		heal()
	}
	clear(n.cuts)
}

func (n *partition) linked(a, b *machine) bool { return n.cuts[[2]*machine{a, b}] == nil }

// reaches reports whether a host has a link to a node, or to another that has one. node may be nil.
func (n *partition) reaches(host, node *machine) bool {
	return node != nil && slices.ContainsFunc(n.members, func(via *machine) bool { return n.linked(host, via) && n.linked(via, node) })
}

// owner waits until a node of the majority has an image writable. It returns nil if the cuts leave no majority.
func (n *partition) owner(image string) *machine {
	var majority []*site
	for _, m := range n.members {
		if slices.ContainsFunc(n.members, func(other *machine) bool { return other != m && n.linked(m, other) }) {
			majority = append(majority, m.site)
		}
	}
	if len(majority) == 0 {
		return nil
	}
	n.cluster.flushBlock(majority...) // the elections are over
	return n.members[slices.Index(n.cluster.nodes, n.cluster.owner(image, majority...))]
}

// awaitBrokenLinks waits until status reports exactly the links between nodes that are cut.
func (n *partition) awaitBrokenLinks() {
	var want []string
	for i, a := range n.members {
		for _, b := range n.members[i+1:] {
			if !n.linked(a, b) {
				want = append(want, "link "+a.node()+"-"+b.node())
			}
		}
	}
	awaitEvery(n.t, time.Second, waitTimeout, fmt.Sprintf("status reports %q", want), func() error {
		status, err := try[struct{ Attention []overview.Attention }](n.cluster.nodes[0], "status", "--nats-url", n.cluster.url())
		var got []string
		for _, a := range status.Attention {
			if a.Condition == condition.LinkBroken {
				got = append(got, a.What)
			}
		}
		slices.Sort(got)
		return unless(err == nil && slices.Equal(got, want), "%+v, %v", status.Attention, err)
	})
}

// mustFrom runs a command at a host, with the addresses of all nodes.
func (n *partition) mustFrom(host *machine, args ...string) {
	n.t.Helper()
	command := slices.Concat(host.inside(), []string{tidemark, "--nats-url", n.cluster.url()}, args)
	if r := runProgram(n.t, command[0], nil, command[1:]...); r.code != 0 {
		n.t.Fatalf("at host %d: %s", slices.Index(n.hosts, host), r)
	}
}
