package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

func newMirrorDirmap(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "dirmap POOL/DIR", Short: "Show a directory's node, replica settings and old copies", Args: takes(1, 1),
		RunE: c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
			d, err := s.Resolve(ctx, name)
			if err != nil {
				return err
			}
			return c.showDirmap(ctx, s, d)
		}),
	}
}

// showDirmap prints a directory's node, settings and old copies.
func (c *cli) showDirmap(ctx context.Context, s *Client, d api.Directory) error {
	s.CheckOldCopies(ctx, d)
	return c.Show(d, func(t *Table) { dirmapRows(t, s.URL(), d) })
}

// CheckOldCopies fills in why each old copy of a directory is still needed. It queries the copies' nodes, because
// policy's record is less precise.
func (s *Client) CheckOldCopies(ctx context.Context, d api.Directory) {
	b, err := s.Connect()
	if err != nil {
		return // the request for the directory has reported the error
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.OldCopies)
	defer cancel()
	for i, old := range d.OldCopies {
		if old.Needed != "" {
			continue
		}
		r, err := rpc.Call[api.Report](ctx, b.Conn(), api.ReportSubject(old.Node, events.ServiceReplayer),
			api.ReportRequest{OldCopy: &api.OldCopyRequest{ID: d.ID, DirectoryName: events.DirectoryName{Pool: d.Pool, Path: d.Path}}})
		if err != nil {
			r.Needed = "whether it is needed is not known: " + err.Error()
		}
		d.OldCopies[i].Needed = r.Needed
	}
}

func dirmapRows(t *Table, url string, d api.Directory) {
	t.Row("DIRECTORY", "ROLE", "NODE", "STATE", "EPOCH", "DELAY", "TARGET RPO", "LIMIT", "SINCE", "REASON")
	t.Row(d.Name, d.Role, d.MappedTo, d.State, d.Epoch, settingText(d.Delay), settingText(d.TargetRPO), limitOf(d.Following), unixTimeText(d.LastShuffled), hints.SaidTo(url, cmp.Or(d.Reason, d.Error, overview.Wishes(d))))
	for _, old := range d.OldCopies {
		state := "old copy"
		if !old.Lives {
			state += ", node is gone"
		}
		discard := hints.SaidTo(url, hints.Command("mirror", "discard", d.Name, "--node", old.Node))
		t.Row(d.Name, "", old.Node, state, "", "", "", "", unixTimeText(old.Since), fmt.Sprintf("%s; %s", sizeOfCopy(old), cmp.Or(old.Needed, "`"+discard+"` deletes it")))
	}
}

// sizeOfCopy formats the size of an old copy. A primary's old copy has no recorded size. It may be the only complete
// copy, so it must not look empty.
func sizeOfCopy(old api.OldCopy) string {
	if old.Bytes == 0 {
		return "of unknown size"
	}
	return "about " + overview.Size(old.Bytes)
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
		Long: `A replica that moves to another node leaves its old copy behind. That is the
only complete copy until the new one has synced, and it is reused if the replica
moves back. It takes space until you discard it or remove the directory.
'tidemark mirror dirmap' lists old copies.

The node deletes the copy only if another node follows the primary and has all
of its data, and if it has no conflict images. The copy in use and copies at a
primary site are never deleted.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
			if node == "" {
				return fault.New(fault.Usage, "say whose copy: --node NODE")
			}
			d, err := Call[api.Directory](ctx, s, api.MirrorDiscard, api.Discard{DirectoryName: name, Node: node})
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
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			pool, err := ParsePool(args[0])
			if err != nil {
				return err
			}
			dirs, err := s.ListDirectories(ctx, api.PoolFilter{Pool: pool.Pool})
			if err != nil {
				return err
			}
			instances, err := s.Instances(ctx)
			if err != nil {
				return err
			}
			shares := distribution(dirs, instances)
			return c.Show(shares, func(t *Table) {
				distributionRows(t, shares)
			})
		}),
	}
}

// distributionRows shows old copies only where there are any.
func distributionRows(t *Table, shares []nodeShare) {
	old := slices.ContainsFunc(shares, func(n nodeShare) bool { return n.OldCopies > 0 })
	row := func(oldCopies string, cells ...any) {
		if old {
			cells = append(cells, oldCopies)
		}
		t.Row(cells...)
	}
	row("OLD COPIES", "NODE", "PRIMARIES", "REPLICAS", "STATE")
	for _, n := range shares {
		row(fmt.Sprintf("%d, about %s", n.OldCopies, overview.Size(n.OldCopiesSize)), n.Node, n.Primaries, n.Replicas, n.State)
	}
}

// addOldCopies adds the old copies of the nodes that are already in shares.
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

// distribution counts the directories that are mapped to each node, sorted by node name.
func distribution(dirs []api.Directory, instances []api.Instance) []nodeShare {
	type instance struct{ node, service string }
	of, live := map[string]nodeShare{}, map[instance]bool{}
	for _, i := range instances {
		live[instance{i.Node, i.Service}] = true
		of[i.Node] = nodeShare{Node: i.Node, State: nodeLive}
	}
	for _, d := range dirs {
		if d.MappedTo == "" {
			continue
		}
		n := of[d.MappedTo]
		n.Node = d.MappedTo
		n.Directories++
		if d.Role == events.Master {
			n.Primaries++
		} else {
			n.Replicas++
		}
		if !live[instance{d.MappedTo, events.ServiceOf(d.Role)}] {
			n.State = nodeDead
		}
		of[d.MappedTo] = n
	}
	addOldCopies(of, dirs)
	shares := make([]nodeShare, 0, len(of))
	for _, node := range slices.Sorted(maps.Keys(of)) {
		shares = append(shares, of[node])
	}
	return shares
}
