package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
)

// Cluster is a site of several nodes. Each is a [site] of the harness, under the same name.
type Cluster struct {
	T     *testing.T
	Nodes []*Site
}

// NewCluster makes three nodes on loopback that have not been started.
func NewCluster(t *testing.T, name string, flags ...string) *Cluster {
	t.Helper()
	c := &Cluster{T: t}
	routes := []string{sitetest.FreeAddress(t), sitetest.FreeAddress(t), sitetest.FreeAddress(t)}
	for _, route := range routes {
		c.Add(name, route, routes, flags...)
	}
	return c
}

// Add makes one more node, which has not been started.
func (c *Cluster) Add(name, route string, routes []string, flags ...string) *Site {
	node := NewSite(c.T, name, slices.Concat([]string{
		"--node", fmt.Sprintf("n%d", len(c.Nodes)+1), "--cluster-listen", route, "--cluster-join", strings.Join(routes, ","),
	}, flags)...)
	c.Nodes = append(c.Nodes, node)
	return node
}

// Node is the name of the site's node.
func (s *Site) Node() string {
	if at := slices.Index(s.Flags, "--node"); at >= 0 {
		return s.Flags[at+1]
	}
	return s.Name + "-1"
}

// Start starts nodes together: alone, none would get ready.
func (c *Cluster) Start(nodes ...*Site) {
	c.T.Helper()
	for _, n := range nodes {
		n.Launch()
	}
	for _, n := range nodes {
		n.AwaitReady(c.T)
	}
	for _, n := range nodes {
		n.AwaitKnown()
	}
}

// AwaitKnown waits until the site can place directories at a node, which is ready a moment before that.
func (s *Site) AwaitKnown() {
	s.T.Helper()
	type daemon struct {
		Node     string
		Services []string
	}
	Await(s.T, WaitTimeout, "the site knows "+s.Node(), func() error {
		all, err := Try[[]daemon](s, "mirror", "daemons")
		known := slices.ContainsFunc(all, func(d daemon) bool {
			return d.Node == s.Node() && slices.Contains(d.Services, "journal") && slices.Contains(d.Services, "replayer")
		})
		return Unless(known, "%+v, %v", all, err)
	})
}

// But returns the other nodes.
func (c *Cluster) But(node *Site) []*Site {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(n *Site) bool { return n == node })
}

// ClusterStatus is what `cluster status` prints.
type ClusterStatus struct {
	Outcome string   `json:"outcome"`
	Flags   []string `json:"flags"`
	Nodes   []struct {
		Node  string `json:"node"`
		Role  string `json:"role"`
		State string `json:"state"`
		Error string `json:"error"`
	} `json:"nodes"`
}

// KeepThrice gives a directory three masters, and waits for them.
func (c *Cluster) KeepThrice(directory string) {
	c.T.Helper()
	c.Nodes[0].MustUnless("a node has not joined", "cluster", "set", directory, "--masters", "3")
	c.AwaitSynced(directory)
}

// AwaitSynced waits until the three masters of an idle directory are equal.
func (c *Cluster) AwaitSynced(directory string) {
	c.T.Helper()
	Await(c.T, WaitTimeout, "three masters of "+directory+" hold the same", func() error {
		status, err := Try[ClusterStatus](c.Nodes[len(c.Nodes)-1], "cluster", "status", directory)
		masters := 0
		for _, n := range status.Nodes {
			if n.Role == "master" && n.Error == "" {
				masters++
			}
		}
		return Unless(err == nil && masters == 3 && slices.Contains(status.Flags, "masters_synced"), "%+v, %v", status, err)
	})
}

// AwaitWhole waits until the site survives the loss of any node again, as the manual has an operator do.
func (c *Cluster) AwaitWhole(directory string) {
	c.T.Helper()
	c.AwaitSynced(directory)
	Await(c.T, WaitTimeout, "all streams have three current replicas", func() error {
		all, err := Try[api.Servers](c.Nodes[0], "cluster", "nodes")
		lagging := slices.ContainsFunc(all.Servers, func(s api.Server) bool { return !s.Current })
		return Unless(err == nil && !lagging && all.Short+all.Leaderless == 0, "%+v, %v", all, err)
	})
}

// Writable opens an image at a node if that owns it.
func (s *Site) Writable(ctx context.Context, image string) (*nbdclient.Conn, error) {
	conn, err := nbdclient.Dial(ctx, "unix", s.Socket, image)
	if err == nil && conn.ReadOnly() {
		HangUp(conn)
		return nil, fmt.Errorf("%s is read-only at %s", image, s.Node())
	}
	return conn, err
}

// Owner waits until one of some nodes serves an image for writing.
func (c *Cluster) Owner(image string, among ...*Site) (owner *Site) {
	c.T.Helper()
	AwaitEvery(c.T, 20*time.Millisecond, WaitTimeout, "a node owns "+image, func() (err error) {
		for _, owner = range among {
			ctx, cancel := context.WithTimeout(context.Background(), 250*time.Millisecond)
			var conn *nbdclient.Conn
			conn, err = owner.Writable(ctx, image)
			cancel()
			if err == nil {
				HangUp(conn)
				break
			}
		}
		return err
	})
	return owner
}

const (
	ClusterDirectory = "vms/db"
	ClusterImage     = ClusterDirectory + "/disk"
)

// RescuePlan is what `cluster rescue` prints.
type RescuePlan struct {
	Done        bool
	Kept        string
	LostNodes   []string `json:"lost_nodes"`
	Directories []struct {
		Name, Role, Source string
		Missing            bool
	}
}

// ThreeMasters starts three nodes with an image that each has a master of.
func ThreeMasters(t *testing.T) (*Cluster, *Load) {
	t.Helper()
	c := NewCluster(t, "east")
	return c, c.StartWithImage()
}

// StartWithImage starts all nodes, creates ClusterImage with three masters, and returns a load for it.
func (c *Cluster) StartWithImage() *Load {
	c.T.Helper()
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(ClusterImage, "8MiB")
	c.KeepThrice(ClusterDirectory)
	return NewLoad(c.T, 8<<20, ClusterImage)
}

// Route is the address at which the other nodes reach a node.
func (s *Site) Route() string { return s.Flags[slices.Index(s.Flags, "--cluster-listen")+1] }

// Rescue makes a site of a stopped node.
func (s *Site) Rescue() RescuePlan {
	s.T.Helper()
	return Query[RescuePlan](s, "cluster", "rescue", "--data", s.Data(), "--yes")
}
