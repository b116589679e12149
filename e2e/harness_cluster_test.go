package e2e_test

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

// cluster is a site of several nodes. Each is a [site] of the harness, under the same name.
type cluster struct {
	t     *testing.T
	nodes []*site
}

// newCluster makes three nodes on loopback that have not been started.
func newCluster(t *testing.T, name string, flags ...string) *cluster {
	t.Helper()
	c := &cluster{t: t}
	routes := []string{sitetest.FreeAddress(t), sitetest.FreeAddress(t), sitetest.FreeAddress(t)}
	for _, route := range routes {
		c.add(name, route, routes, flags...)
	}
	return c
}

// add makes one more node, which has not been started.
func (c *cluster) add(name, route string, routes []string, flags ...string) *site {
	node := newSite(c.t, name, slices.Concat([]string{
		"--node", fmt.Sprintf("n%d", len(c.nodes)+1), "--cluster-listen", route, "--cluster-join", strings.Join(routes, ","),
	}, flags)...)
	c.nodes = append(c.nodes, node)
	return node
}

// node is the name of the site's node.
func (s *site) node() string {
	if at := slices.Index(s.flags, "--node"); at >= 0 {
		return s.flags[at+1]
	}
	return s.name + "-1"
}

// start starts nodes together: alone, none would get ready.
func (c *cluster) start(nodes ...*site) {
	c.t.Helper()
	for _, n := range nodes {
		n.launch()
	}
	for _, n := range nodes {
		n.awaitReady(c.t)
	}
	for _, n := range nodes {
		n.awaitKnown()
	}
}

// awaitKnown waits until the site can place directories at a node, which is ready a moment before that.
func (s *site) awaitKnown() {
	s.t.Helper()
	type daemon struct {
		Node     string
		Services []string
	}
	await(s.t, waitTimeout, "the site knows "+s.node(), func() error {
		all, err := try[[]daemon](s, "mirror", "daemons")
		known := slices.ContainsFunc(all, func(d daemon) bool {
			return d.Node == s.node() && slices.Contains(d.Services, "journal") && slices.Contains(d.Services, "replayer")
		})
		return unless(known, "%+v, %v", all, err)
	})
}

// but returns the other nodes.
func (c *cluster) but(node *site) []*site {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *site) bool { return n == node })
}

// clusterStatus is what `cluster status` prints.
type clusterStatus struct {
	Outcome string   `json:"outcome"`
	Flags   []string `json:"flags"`
	Nodes   []struct {
		Node  string `json:"node"`
		Role  string `json:"role"`
		State string `json:"state"`
		Error string `json:"error"`
	} `json:"nodes"`
}

// keepThrice gives a directory three masters, and waits for them.
func (c *cluster) keepThrice(directory string) {
	c.t.Helper()
	c.nodes[0].mustUnless("a node has not joined", "cluster", "set", directory, "--masters", "3")
	c.awaitSynced(directory)
}

// awaitSynced waits until the three masters of an idle directory are equal.
func (c *cluster) awaitSynced(directory string) {
	c.t.Helper()
	await(c.t, waitTimeout, "three masters of "+directory+" hold the same", func() error {
		status, err := try[clusterStatus](c.nodes[len(c.nodes)-1], "cluster", "status", directory)
		masters := 0
		for _, n := range status.Nodes {
			if n.Role == "master" && n.Error == "" {
				masters++
			}
		}
		return unless(err == nil && masters == 3 && slices.Contains(status.Flags, "masters_synced"), "%+v, %v", status, err)
	})
}

// awaitWhole waits until the site survives the loss of any node again, as the manual has an operator do.
func (c *cluster) awaitWhole(directory string) {
	c.t.Helper()
	c.awaitSynced(directory)
	await(c.t, waitTimeout, "all streams have three current replicas", func() error {
		all, err := try[api.Servers](c.nodes[0], "cluster", "nodes")
		lagging := slices.ContainsFunc(all.Servers, func(s api.Server) bool { return !s.Current })
		return unless(err == nil && !lagging && all.Short+all.Leaderless == 0, "%+v, %v", all, err)
	})
}

// writable opens an image at a node if that owns it.
func (s *site) writable(ctx context.Context, image string) (*nbdclient.Conn, error) {
	conn, err := nbdclient.Dial(ctx, "unix", s.socket, image)
	if err == nil && conn.ReadOnly() {
		hangUp(conn)
		return nil, fmt.Errorf("%s is read-only at %s", image, s.node())
	}
	return conn, err
}

// owner waits until one of some nodes serves an image for writing.
func (c *cluster) owner(image string, among ...*site) (owner *site) {
	c.t.Helper()
	awaitEvery(c.t, 20*time.Millisecond, waitTimeout, "a node owns "+image, func() (err error) {
		for _, owner = range among {
			ctx, cancel := context.WithTimeout(context.Background(), 250*time.Millisecond)
			var conn *nbdclient.Conn
			conn, err = owner.writable(ctx, image)
			cancel()
			if err == nil {
				hangUp(conn)
				break
			}
		}
		return err
	})
	return owner
}
