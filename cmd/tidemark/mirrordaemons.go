package main

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// daemon is one node in the output of `mirror daemons`.
type daemon struct {
	Node      string           `json:"node"`
	Services  []string         `json:"services"`
	Since     events.Instant   `json:"since"` // the start of its oldest service
	Instances []daemonInstance `json:"instances"`
	daemonCounts
	Pools []daemonPool `json:"pools"` // the pools that are mirrored or have directories on the node
	// Error is set if a service of the node does not answer.
	Error string `json:"error,omitempty"`
}

// daemonInstance is one run of a service of the node.
type daemonInstance struct {
	Service    string         `json:"service"`
	InstanceID string         `json:"instance_id"`
	Since      events.Instant `json:"since"`
}

// daemonCounts are counted from the time the node acquired each directory.
type daemonCounts struct {
	Directories int    `json:"directory_count"`
	Failures    uint64 `json:"failure_count"`
	Recoveries  uint64 `json:"recovery_count"`
}

func (c *daemonCounts) add(o daemonCounts) {
	c.Directories += o.Directories
	c.Failures += o.Failures
	c.Recoveries += o.Recoveries
}

// daemonPool is a node's share of one pool.
type daemonPool struct {
	Pool string `json:"pool"`
	daemonCounts
	Peers []api.Peer `json:"peers"` // of the pool
}

func newMirrorDaemons(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "daemons", Short: "List this site's nodes with their directories and failures", Args: takes(0, 0),
		Long: `Lists each live node with its number of directories, and how often their
replication failed and recovered on that node. A node that has not reported yet
is left out.`,
		RunE: c.request(func(ctx context.Context, s *Client, _ []string) error {
			m, err := s.SiteMap(ctx)
			if err != nil {
				return err
			}
			b, err := s.Connect()
			if err != nil {
				return err
			}
			daemons := daemonsOf(m, overview.AskHolders(ctx, b.Conn(), m.Site.Instances, false))
			return c.Show(daemons, func(t *Table) {
				t.Row("NODE", "SERVICES", "DIRECTORIES", "FAILURES", "RECOVERIES", "SINCE", "ERROR")
				for _, d := range daemons {
					t.Row(d.Node, strings.Join(d.Services, " "), d.Directories, d.Failures, d.Recoveries, d.Since.Time().Format(time.RFC3339), d.Error)
				}
			})
		}),
	}
}

// daemonsOf combines the site's map with the nodes' reports. It omits nodes that have not reported yet.
func daemonsOf(m overview.Map, reports overview.Reports) []daemon {
	daemons, counts := []daemon{}, countsOf(m.Directories, reports)
	for _, n := range nodesOf(m.Site.Instances) {
		d := daemon{Node: n.Node, Services: n.Services, Since: n.Since, Instances: []daemonInstance{}, Pools: []daemonPool{}}
		reported := false
		for _, i := range m.Site.Instances {
			if i.Node != n.Node {
				continue
			}
			d.Instances = append(d.Instances, daemonInstance{i.Service, i.Incarnation, i.Since})
			_, ok := reports.Held[[2]string{i.Node, i.Service}]
			reported = reported || ok
			if reports.Hangs(i.Node, i.Service) {
				d.Error = "its " + i.Service + " service does not answer"
			}
		}
		if reported || d.Error != "" {
			d.count(m, counts)
			daemons = append(daemons, d)
		}
	}
	return daemons
}

// nodePool identifies a pool on a node.
type nodePool struct{ node, pool string }

// countsOf sums the nodes' reports by node and pool.
func countsOf(dirs []api.Directory, reports overview.Reports) map[nodePool]daemonCounts {
	counts := map[nodePool]daemonCounts{}
	for _, d := range dirs {
		s, ok := reports.Standings[d.ID]
		if !ok {
			continue
		}
		c := counts[nodePool{s.Node, d.Pool}]
		c.add(daemonCounts{1, s.Failures, s.Recoveries})
		counts[nodePool{s.Node, d.Pool}] = c
	}
	return counts
}

// count fills in the node's pools and their totals.
func (d *daemon) count(m overview.Map, counts map[nodePool]daemonCounts) {
	for _, p := range m.Pools {
		at := daemonPool{Pool: p.Pool, daemonCounts: counts[nodePool{d.Node, p.Pool}], Peers: []api.Peer{}}
		if !p.Mirroring && at.Directories == 0 {
			continue
		}
		for _, peer := range m.Peers {
			if peer.Pool == p.Pool {
				at.Peers = append(at.Peers, peer.Peer)
			}
		}
		d.add(at.daemonCounts)
		d.Pools = append(d.Pools, at)
	}
}
