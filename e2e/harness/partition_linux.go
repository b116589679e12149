package harness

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

	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// Partition is a cluster with a directory of three masters, and hosts for its clients, each in a network namespace. A cut
// drops all packets between two of them. This process reaches all, whatever is cut.
type Partition struct {
	T       *testing.T
	Cluster *Cluster
	Members []*Machine
	// Nodes are the members by letter: o owned the directory before the cut, and p and r are the others. A link is named
	// by the letters of its ends.
	Nodes map[rune]*Machine
	Hosts []*Machine
	cuts  map[[2]*Machine]func() // how to heal each direction
}

func NewPartition(t *testing.T, hosts int) *Partition {
	Need(t, "ip", "ss")
	if os.Geteuid() != 0 {
		tier.Missing(t, "only root makes network namespaces")
	}
	secret := filepath.Join(t.TempDir(), "cluster.secret")
	if err := os.WriteFile(secret, []byte(rand.Text()+rand.Text()), 0o600); err != nil {
		t.Fatal(err)
	}
	machines := NewNetwork(t, 3+hosts)
	n := &Partition{T: t, Cluster: &Cluster{T: t}, Members: machines[:3], Hosts: machines[3:], cuts: map[[2]*Machine]func(){}}
	var routes []string
	for _, m := range n.Members {
		routes = append(routes, m.Address+":6222")
	}
	for i, m := range n.Members {
		m.Site = n.Cluster.Add("east", routes[i], routes, "--cluster-secret-file", secret, "--insecure")
		m.NATS, m.HTTP, m.Within = m.Address+":4222", m.Address+":8080", m.Inside()
	}
	n.Cluster.StartWithImage()
	n.Cluster.AwaitWhole(ClusterDirectory)
	n.NameNodes()
	return n
}

// NameNodes gives the nodes their letters, after the present owner.
func (n *Partition) NameNodes() {
	owner := slices.Index(n.Cluster.Nodes, n.Cluster.Owner(ClusterImage, n.Cluster.Nodes...))
	n.Nodes = map[rune]*Machine{}
	for i, letter := range "opr" {
		n.Nodes[letter] = n.Members[(owner+i)%len(n.Members)]
	}
}

// OnlyReach ends a host's connections to all nodes but one, and makes new ones fail at once.
func (n *Partition) OnlyReach(host *Machine, letter rune) (undo func()) {
	others := slices.DeleteFunc(slices.Clone(n.Members), func(m *Machine) bool { return m == n.Nodes[letter] })
	for _, other := range others {
		host.IP("route", "add", "unreachable", other.Address)
		RunTool(n.T, "", "ip", "netns", "exec", host.Space, "ss", "-K", "dst", other.Address)
	}
	return func() {
		for _, other := range others {
			host.IP("route", "del", "unreachable", other.Address)
		}
	}
}

// ConnectTo leaves the gateway of a host with one connection, to the given node.
func (n *Partition) ConnectTo(host *Machine, letter rune) {
	defer n.OnlyReach(host, letter)()
	Await(n.T, WaitTimeout, "a gateway is connected only to "+n.Nodes[letter].Node(), func() error {
		out, err := exec.Command("ip", "netns", "exec", host.Space, "ss", "-Htn", "state", "established").Output()
		lines := strings.Count(string(out), "\n")
		return Unless(err == nil && lines > 0 && lines == strings.Count(string(out), n.Nodes[letter].NATS), "%s, %v", out, err)
	})
}

func (n *Partition) Cut(a, b *Machine) {
	n.cuts[[2]*Machine{a, b}], n.cuts[[2]*Machine{b, a}] = a.Mute(b), b.Mute(a)
}

func (n *Partition) CutNodes(links ...string) {
	for _, link := range links {
		n.Cut(n.Nodes[rune(link[0])], n.Nodes[rune(link[1])])
	}
}

func (n *Partition) Heal() {
	for _, heal := range n.cuts {
		heal()
	}
	clear(n.cuts)
}

func (n *Partition) linked(a, b *Machine) bool { return n.cuts[[2]*Machine{a, b}] == nil }

// Reaches reports whether a host has a link to a node, or to another that has one. node may be nil.
func (n *Partition) Reaches(host, node *Machine) bool {
	return node != nil && slices.ContainsFunc(n.Members, func(via *Machine) bool { return n.linked(host, via) && n.linked(via, node) })
}

// Owner waits until a node of the majority has an image writable. It returns nil if the cuts leave no majority.
func (n *Partition) Owner(image string) *Machine {
	var majority []*Site
	for _, m := range n.Members {
		if slices.ContainsFunc(n.Members, func(other *Machine) bool { return other != m && n.linked(m, other) }) {
			majority = append(majority, m.Site)
		}
	}
	if len(majority) == 0 {
		return nil
	}
	n.Cluster.FlushBlock(majority...) // the elections are over
	return n.Members[slices.Index(n.Cluster.Nodes, n.Cluster.Owner(image, majority...))]
}

// AwaitBrokenLinks waits until status reports exactly the links between nodes that are cut.
func (n *Partition) AwaitBrokenLinks() {
	var want []string
	for i, a := range n.Members {
		for _, b := range n.Members[i+1:] {
			if !n.linked(a, b) {
				want = append(want, "link "+a.Node()+"-"+b.Node())
			}
		}
	}
	AwaitEvery(n.T, time.Second, WaitTimeout, fmt.Sprintf("status reports %q", want), func() error {
		status, err := Try[struct{ Attention []overview.Attention }](n.Cluster.Nodes[0], "status", "--nats-url", n.Cluster.URL())
		var got []string
		for _, a := range status.Attention {
			if a.Condition == condition.LinkBroken {
				got = append(got, a.What)
			}
		}
		slices.Sort(got)
		return Unless(err == nil && slices.Equal(got, want), "%+v, %v", status.Attention, err)
	})
}

// MustFrom runs a command at a host, with the addresses of all nodes.
func (n *Partition) MustFrom(host *Machine, args ...string) {
	n.T.Helper()
	command := slices.Concat(host.Inside(), []string{Program, "--nats-url", n.Cluster.URL()}, args)
	if r := RunProgram(n.T, command[0], nil, command[1:]...); r.Code != 0 {
		n.T.Fatalf("at host %d: %s", slices.Index(n.Hosts, host), r)
	}
}
