package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func newDF(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "df [POOL[/DIR]]", Short: "Show what takes the space on the disks, and when they are full", Args: takes(0, 1),
		Long: `Shows each node's free space and when its disk is full at today's rate, and what each
node, pool and directory takes on disk. Pools and directories count all their copies
at this site. Each byte counts once, in the first of these columns that applies:

  IMAGES     what the images show now
  SNAPSHOTS  what only snapshots show
  HISTORY    what only marks and restore points show; MARKS is the marks' part
  TRASH      removed images that a replica keeps
  JOURNALS   the journals, with the entries that the history retains
  OTHER      metadata, blocks that await a merge, old and unfinished copies

With POOL/DIR it also lists the directory's copies, and what removing each
image, snapshot, mark or trash entry would free. An image counts with its
snapshots. Blocks that two of them share are freed by neither alone.

LEFT OVER lists the folders that only you delete, below each node's data folder:
what repairs have moved away, and copies of directories that are gone.

If a node does not answer, the rest is shown and the exit code is 6.`,
		RunE: c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
			only, err := admin.ParseFilter(args)
			if err != nil {
				return err
			}
			detailed := len(args) > 0 && !only.Tree
			usage, err := fetchUsage(ctx, c, s, only, args)
			if err != nil {
				return err
			}
			if err := c.Show(usage, func(t *term.Table) { usageRows(t, usage, detailed) }); err != nil {
				return err
			}
			return incompleteUsage(usage.Nodes)
		}),
	}
}

// fetchUsage returns the disk usage that `df` shows: that of all nodes, and that of the pools and directories that args
// select. The parameter only is args in parsed form. If it names a single directory, the result includes that
// directory's details.
func fetchUsage(ctx context.Context, c *cli, s *admin.Client, only admin.Scope, args []string) (overview.Usage, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	m, err := s.SiteMap(ctx)
	if err != nil {
		return overview.Usage{}, err
	}
	if only.Pool != "" && !slices.ContainsFunc(m.Pools, func(p api.Pool) bool { return p.Pool == only.Pool }) {
		return overview.Usage{}, fault.New(fault.NotFound, "pool %s does not exist", only.Pool)
	}
	dirs, err := admin.Select(slices.Concat(m.Directories, m.Site.DrillClones()), args)
	if err != nil {
		return overview.Usage{}, err
	}
	selected := map[string]bool{}
	for _, d := range dirs {
		selected[d.Name] = true
	}
	detailsOf := ""
	if !only.Tree {
		detailsOf = only.String()
	}

	b, err := s.Connect()
	if err != nil {
		return overview.Usage{}, err
	}
	u := overview.FetchUsage(ctx, b.Conn(), m, detailsOf)
	u.Pools = slices.DeleteFunc(u.Pools, func(p overview.PoolUsage) bool { return only.Pool != "" && p.Pool != only.Pool })
	u.Directories = slices.DeleteFunc(u.Directories, func(d overview.DirectoryUsage) bool { return !selected[d.Directory] })
	return u, nil
}

// incompleteUsage returns an error that names the nodes whose figures are missing, if there are any.
func incompleteUsage(nodes []overview.NodeUsage) error {
	var problems []prose.Text
	for _, n := range nodes {
		if n.Error != "" {
			problems = append(problems, prose.Sprintf("node %s: %s", n.Node, n.Error))
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return fault.New(fault.Timeout, "the figures are incomplete: %s", prose.Join(problems, "; "))
}

// usageRows prints the tables of `df`: the free space of each node, what the nodes, pools and directories use, and the
// folders that are left over. If detailed is set, u has one directory, whose copies and removable items are printed
// too.
func usageRows(t *term.Table, u overview.Usage, detailed bool) {
	t.Row("NODE", "SIZE", "FREE", "FREE%", "FULL IN")
	for _, n := range u.Nodes {
		if n.TotalBytes == 0 { // the node has not reported its disk
			t.Row(n.Node, "?", "?", "?", "?")
			continue
		}
		percent := 100 * float64(n.FreeBytes) / float64(n.TotalBytes)
		t.Row(n.Node, quantity.Size(n.TotalBytes), quantity.Size(n.FreeBytes), fmt.Sprintf("%.0f%%", percent), overview.FullInText(n.Disk))
	}
	if !slices.ContainsFunc(u.Nodes, func(n overview.NodeUsage) bool { return n.UsedBytes > 0 }) {
		return // zeroes would say that nothing is stored
	}

	t.Gap()
	t.Row("USED BY", "TOTAL", "IMAGES", "SNAPSHOTS", "HISTORY", "(MARKS)", "TRASH", "JOURNALS", "OTHER")
	for _, n := range u.Nodes {
		if n.Error == "" || n.UsedBytes > 0 {
			spaceRow(t, "node "+n.Node, n.Space)
		}
	}
	for _, p := range u.Pools {
		spaceRow(t, "pool "+p.Pool, p.Space)
	}
	for _, d := range u.Directories {
		if len(d.Copies) == 0 {
			t.Row(d.Directory, "?", "?", "?", "?", "?", "?", "?", "?")
		} else {
			spaceRow(t, d.Directory, d.Space)
		}
	}
	if detailed && len(u.Directories[0].Copies) > 0 {
		directoryUsageRows(t, u.Directories[0])
	}
	leftoverRows(t, u.Nodes)
}

// leftoverRows lists the folders that only the operator deletes, such as those that a repair has moved away, with their
// sizes. It prints nothing if no node has such a folder.
func leftoverRows(t *term.Table, nodes []overview.NodeUsage) {
	if !slices.ContainsFunc(nodes, func(n overview.NodeUsage) bool { return len(n.Leftovers) > 0 }) {
		return
	}
	t.Gap()
	t.Row("NODE", "TOTAL", "LEFT OVER")
	for _, n := range nodes {
		for _, path := range slices.Sorted(maps.Keys(n.Leftovers)) {
			t.Row(n.Node, quantity.Size(n.Leftovers[path]), path)
		}
	}
}

func spaceRow(t *term.Table, name string, s api.Space) {
	cells := []any{name}
	columns := []uint64{
		s.UsedBytes, s.ImageBytes, s.SnapshotBytes, s.HistoryBytes, s.MarkBytes, s.TrashBytes, s.JournalBytes, s.OtherBytes,
	}
	for _, bytes := range columns {
		cells = append(cells, quantity.Size(bytes))
	}
	t.Row(cells...)
}

// directoryUsageRows prints the space that each copy of a directory takes. It then lists the directory's images,
// snapshots, marks and trash entries, with the space that removing each would free.
func directoryUsageRows(t *term.Table, d overview.DirectoryUsage) {
	t.Gap()
	t.Row("COPY", "NODE", "TOTAL", "SHARED", "FOLDER")
	for _, c := range d.Copies {
		t.Row(c.Kind, c.Node, quantity.Size(c.UsedBytes), quantity.Size(c.SharedBytes), c.Folder)
	}
	if len(d.Items) == 0 {
		return
	}
	t.Gap()
	t.Row("KIND", "NAME", "REMOVING IT FREES")
	for _, item := range d.Items {
		frees := quantity.Size(item.FreesBytes)
		if item.Clones > 0 {
			frees = fmt.Sprintf("nothing while it has clones (%d)", item.Clones)
		}
		t.Row(item.Kind, item.Name, frees)
	}
}
