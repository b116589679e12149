package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

func newMirrorDirmap(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "dirmap POOL/DIR", Short: "Show a directory's node, replica settings and old copies", Args: takes(1, 1),
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			d, err := s.Resolve(ctx, name)
			if err != nil {
				return err
			}
			return c.showDirmap(ctx, s, d)
		}),
	}
}

// showDirmap prints the node that a directory is assigned to, its replica settings, and the old copies that it has left
// at other nodes when it moved.
func (c *cli) showDirmap(ctx context.Context, s *admin.Client, d api.Directory) error {
	s.CheckOldCopies(ctx, d)
	return c.Show(d, func(t *term.Table) { dirmapRows(t, d) })
}

// dirmapRows prints the table of `mirror dirmap`: a row with the directory's node and replica settings, and a row for
// each old copy that the directory has left at another node. That row says why the old copy is still needed, or else
// how to delete it.
func dirmapRows(t *term.Table, d api.Directory) {
	t.Row("DIRECTORY", "ROLE", "NODE", "STATE", "EPOCH", "DELAY", "TARGET RPO", "LIMIT", "SINCE", "REASON")
	reason := cmp.Or(prose.Plain(d.Reason), d.Error, overview.SettingsText(d))
	t.Row(d.Name, d.Role, d.MappedTo, overview.MappingName(d.State), d.Epoch,
		settingText(d.Delay), settingText(d.TargetRPO), limitRateText(d.Following), unixTimeText(d.LastShuffled), reason)
	for _, old := range d.OldCopies {
		state := "old copy"
		if !old.Alive {
			state += ", node is gone"
		}
		discard := hints.Command("mirror", "discard", d.Name, "--node", old.Node)
		remark := prose.Sprintf("%s; %s", sizeOfCopy(old), cmp.Or(old.Needed, "`"+discard+"` deletes it"))
		t.Row(d.Name, "", old.Node, state, "", "", "", "", unixTimeText(old.Since), remark)
	}
}

// sizeOfCopy formats the size of the old copy that a directory has left at a node when it moved. No size is recorded
// for the old copy of a primary. That copy may be the only complete one, so a size of zero is shown as unknown, and not
// as empty.
func sizeOfCopy(old api.OldCopy) string {
	if old.Bytes == 0 {
		return "of unknown size"
	}
	return "about " + quantity.Size(old.Bytes)
}

// unixTimeText formats a time, and returns "" for zero.
func unixTimeText(t api.UnixTime) string {
	if t == 0 {
		return ""
	}
	return time.UnixMilli(int64(t * 1000)).UTC().Format(time.RFC3339)
}

func newMirrorDiscard(c *cli) *cobra.Command {
	var node string
	cmd := &cobra.Command{
		Use: "discard POOL/DIR --node NODE", Short: "Delete the copy that a node kept when a replica left it", Args: takes(1, 1),
		Long: `A replica that moves to another node leaves its old copy there. That is the
only complete copy until the new one has synced, and it is reused if the replica
moves back. It takes space until you discard it or remove the directory.
'tidemark mirror dirmap' lists old copies.

The node deletes the copy only if another node follows the primary and has all of the
copy's data, and if the copy holds no conflict images. The copy in use and copies at a
primary site are never deleted.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			if node == "" {
				return fault.New(fault.Usage, "say whose copy: --node NODE")
			}
			d, err := api.MirrorDiscard.Call(ctx, s, api.Discard{DirectoryName: name, Node: node})
			if err != nil {
				return err
			}
			return c.showDirmap(ctx, s, d)
		}),
	}
	cmd.Flags().StringVar(&node, "node", "", "the `node` that keeps the old copy")
	return cmd
}

// nodeShare is one node's share of a pool.
type nodeShare struct {
	Node        string `json:"node"`
	State       string `json:"state"` // live, or dead: a directory is mapped to a service that does not run
	Directories int    `json:"directories"`
	Primaries   int    `json:"primaries"`
	Replicas    int    `json:"replicas"`
	// OldCopies counts the copies of directories that have left the node. Their size is approximate.
	OldCopies     int    `json:"old_copies,omitempty"`
	OldCopiesSize uint64 `json:"old_copies_bytes,omitempty"`
}

const (
	nodeLive = "live"
	nodeDead = "dead"
)

func newMirrorDistribution(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "distribution POOL", Short: "Show how a pool's directories are spread over the site's nodes", Args: takes(1, 1),
		Long: `Counts the directories that are assigned to each node. A dead node is listed
until its directories are reassigned. Unassigned directories are not counted.`,
		RunE: c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, _ []string) error {
			dirs, err := s.ListDirectories(ctx, api.PoolFilter{Pool: pool.Pool})
			if err != nil {
				return err
			}
			instances, err := s.Instances(ctx)
			if err != nil {
				return err
			}
			shares := distribution(dirs, instances)
			return c.Show(shares, func(t *term.Table) {
				distributionRows(t, shares)
			})
		})),
	}
}

// distributionRows prints the table of `mirror distribution`, with a row for each node. The column OLD COPIES, for the
// copies that directories have left at a node when they moved, appears only if some node has such a copy.
func distributionRows(t *term.Table, shares []nodeShare) {
	old := slices.ContainsFunc(shares, func(n nodeShare) bool { return n.OldCopies > 0 })
	row := func(oldCopies string, cells ...any) {
		if old {
			cells = append(cells, oldCopies)
		}
		t.Row(cells...)
	}
	row("OLD COPIES", "NODE", "PRIMARIES", "REPLICAS", "STATE")
	for _, n := range shares {
		row(fmt.Sprintf("%d, about %s", n.OldCopies, quantity.Size(n.OldCopiesSize)), n.Node, n.Primaries, n.Replicas, n.State)
	}
}

// addOldCopies counts the old copies that directories have left at a node when they moved, and adds their number and
// size to that node's entry in shares. It skips nodes that have no entry.
func addOldCopies(shares map[string]nodeShare, dirs []api.Directory) {
	for _, d := range dirs {
		for _, old := range d.OldCopies {
			if n, shown := shares[old.Node]; shown {
				n.OldCopies++
				n.OldCopiesSize += old.Bytes
				shares[old.Node] = n
			}
		}
	}
}

// distribution counts the primaries and replicas that are assigned to each node, and returns the nodes sorted by name.
// instances are the services that run at the site. A node counts as dead if one of its directories needs a service that
// does not run there.
func distribution(dirs []api.Directory, instances []api.Instance) []nodeShare {
	type instance struct{ node, service string }
	byNode := map[string]nodeShare{}
	live := map[instance]bool{}
	for _, i := range instances {
		live[instance{i.Node, i.Service}] = true
		byNode[i.Node] = nodeShare{Node: i.Node, State: nodeLive}
	}

	for _, d := range dirs {
		if d.MappedTo == "" {
			continue
		}
		share := byNode[d.MappedTo]
		share.Node = d.MappedTo
		share.Directories++
		if d.Role == events.Master {
			share.Primaries++
		} else {
			share.Replicas++
		}
		if !live[instance{d.MappedTo, events.ServiceOf(d.Role)}] {
			share.State = nodeDead
		}
		byNode[d.MappedTo] = share
	}
	addOldCopies(byNode, dirs)

	shares := make([]nodeShare, 0, len(byNode))
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		shares = append(shares, byNode[node])
	}
	return shares
}

func newMirrorPlacement(c *cli) *cobra.Command {
	var throttle time.Duration
	var by string
	var syncs int
	cmd := &cobra.Command{
		Use: "placement", Short: "Show or change how replicas are spread over the site's nodes", Args: takes(0, 0),
		Long: `Replicas are spread evenly over the site's nodes. When a node joins or has more
than its share, only the surplus moves. A replica that moves is synced again.
Primary directories never move while their node is alive.

--first-syncs limits concurrent first syncs and resyncs for the whole site.
'tidemark mirror status' shows each one's place in the queue.`,
	}
	flagvalue.DurationVar(cmd.Flags(), &throttle, "throttle", 0, "how long a replica stays at a node before it may be moved again; 0s: no wait")
	cmd.Flags().StringVar(&by, "by", "", "what to balance: count, size or writes")
	cmd.Flags().IntVar(&syncs, "first-syncs", 0, "how many first syncs and resyncs may be under way in the site at a time")
	cmd.RunE = c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
		var request api.PlacementSettings
		if cmd.Flags().Changed("throttle") {
			request.Throttle = &throttle
		}
		if cmd.Flags().Changed("by") {
			request.By = (*events.Balance)(&by)
		}
		if cmd.Flags().Changed("first-syncs") {
			request.FirstSyncs = &syncs
		}
		p, err := api.MirrorPlacement.Call(ctx, s, request)
		if err != nil {
			return err
		}
		return c.Show(p, func(t *term.Table) {
			t.Row("THROTTLE", "BY")
			t.Row(time.Duration(p.Throttle*float64(time.Second)).String(), p.By)
			t.Gap()
			t.Row("FIRST SYNCS AT A TIME")
			t.Row(p.FirstSyncs)
		})
	})
	return cmd
}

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
		RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			m, err := s.SiteMap(ctx)
			if err != nil {
				return err
			}
			b, err := s.Connect()
			if err != nil {
				return err
			}
			// The argument false asks for reports on all directories, including the healthy ones.
			daemons := daemonsOf(m, overview.FetchReports(ctx, b.Conn(), m.Site.Instances, false))
			return c.Show(daemons, func(t *term.Table) {
				t.Row("NODE", "SERVICES", "DIRECTORIES", "FAILURES", "RECOVERIES", "SINCE", "ERROR")
				for _, d := range daemons {
					t.Row(d.Node, strings.Join(d.Services, " "), d.Directories, d.Failures, d.Recoveries, d.Since.Time().Format(time.RFC3339), d.Error)
				}
			})
		}),
	}
}

// daemonsOf returns the rows of `mirror daemons`: each node with its services, its number of directories, and how often
// their replication has failed and recovered. m describes the site, and reports are the answers of the nodes' services.
// A node that has not reported yet is omitted, unless one of its services hangs.
func daemonsOf(m overview.Map, reports overview.Reports) []daemon {
	daemons := []daemon{}
	counts := countsOf(m.Directories, reports)
	for _, n := range nodesOf(m.Site.Instances) {
		d := daemon{Node: n.Node, Services: n.Services, Since: n.Since, Instances: []daemonInstance{}, Pools: []daemonPool{}}
		reported := false
		for _, i := range m.Site.Instances {
			if i.Node != n.Node {
				continue
			}
			d.Instances = append(d.Instances, daemonInstance{Service: i.Service, InstanceID: i.Incarnation, Since: i.Since})
			if _, ok := reports.Held[[2]string{i.Node, i.Service}]; ok {
				reported = true
			}
			if reports.Hangs(i.Node, i.Service) {
				d.Error = "its " + i.Service + " service does not answer"
			}
		}
		if reported || d.Error != "" {
			d.addPools(m, counts)
			daemons = append(daemons, d)
		}
	}
	return daemons
}

// nodePool identifies a pool on a node.
type nodePool struct{ node, pool string }

// countsOf returns, for each node and pool, the number of directories that the node has reported, and how often their
// replication has failed and recovered.
func countsOf(dirs []api.Directory, reports overview.Reports) map[nodePool]daemonCounts {
	counts := map[nodePool]daemonCounts{}
	for _, d := range dirs {
		s, ok := reports.Statuses[d.ID]
		if !ok {
			continue
		}
		key := nodePool{node: s.Node, pool: d.Pool}
		sum := counts[key]
		sum.add(daemonCounts{Directories: 1, Failures: s.Failures, Recoveries: s.Recoveries})
		counts[key] = sum
	}
	return counts
}

// addPools adds to a node's entry in `mirror daemons` each pool that is mirrored or has directories at that node, with
// the pool's peers and its counts of directories, failures and recoveries. It also adds those counts to the node's
// totals.
func (d *daemon) addPools(m overview.Map, counts map[nodePool]daemonCounts) {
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
