package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

const conflictsFlag = "conflicts"

// withConflicts gives a command the flag --conflicts, with which it calls f instead of its own function.
func withConflicts(c *cli, cmd *cobra.Command, usage string, f siteFunc) *cobra.Command {
	given := cmd.Flags().Bool(conflictsFlag, false, usage)
	plain := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *given {
			return c.withClient(f)(cmd, args)
		}
		return plain(cmd, args)
	}
	return cmd
}

// listingConflicts adds --conflicts to `image list`.
func listingConflicts(c *cli, cmd *cobra.Command) *cobra.Command {
	return withConflicts(c, cmd, "list only conflict images, at all nodes", c.listConflicts)
}

// removingConflicts adds --conflicts to cmd, which is `image remove`. With that flag, the command removes all conflict
// images of a directory, a tree or a pool. A conflict image keeps writes that were refused, or that a resync gave up.
func removingConflicts(c *cli, cmd *cobra.Command) *cobra.Command {
	cmd.Long += `

With --conflicts, give POOL/DIR, POOL/TREE/... or POOL in place of the image. The command
then removes the images that 'tidemark image list --conflicts' shows there. They may be
the only copy of their writes, so on a terminal it asks first.`
	c.yesFlag(cmd)
	plain := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := plain(cmd, args)
		if fault.CodeOf(err) == fault.NotFound && isTree(args[0]) {
			return fmt.Errorf("%w; only conflict images are removed from a whole tree, with --%s", err, conflictsFlag)
		}
		return err
	}
	return withConflicts(c, cmd, "remove all conflict images of a directory, a tree or a pool", c.removeConflicts)
}

// findConflicts looks for conflict images in the directories that args select. It returns an answer for each directory
// that has such images, or that could not be asked.
func (c *cli) findConflicts(ctx context.Context, s *admin.Client, args []string) ([]admin.Answer[[]admin.Conflict], error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	dirs, err := s.Directories(ctx, args)
	if err != nil {
		return nil, err
	}
	found, err := s.Conflicts(ctx, dirs)
	found = slices.DeleteFunc(found, func(a admin.Answer[[]admin.Conflict]) bool { return a.Err == nil && len(a.Reply) == 0 })
	if err == nil && len(found) == 0 {
		c.Infof("%s has no conflict images", cmp.Or(strings.Join(args, ""), "this site"))
	}
	return found, err
}

// listConflicts carries out `image list --conflicts`: it prints the images that keep writes that were refused, or that
// a resync gave up. If a directory could not be asked, it prints the images of the other directories and then fails.
func (c *cli) listConflicts(ctx context.Context, s *admin.Client, args []string) error {
	found, err := c.findConflicts(ctx, s, args)
	if err != nil {
		return err
	}
	var all []admin.Conflict
	var items []treeItem
	for _, a := range found {
		all = append(all, a.Reply...)
		member := &treeMember{Directory: a.Directory, err: a.Err}
		items = append(items, member.item())
	}
	if err := c.Show(term.List(all), func(t *term.Table) { conflictRows(t, all) }); err != nil {
		return err
	}
	if len(all) > 0 && len(args) > 0 {
		c.Infof("copy what you need from them; then `%s` removes them", hints.Command("image", "remove", "--conflicts", args[0]))
	}
	return c.treeError(cmp.Or(strings.Join(args, ""), "this site"), items)
}

func conflictRows(t *term.Table, all []admin.Conflict) {
	t.Row("IMAGE", "CONFLICT OF", "SIZE", "USED", "NODE")
	for _, i := range all {
		var size, used string
		if i.Size > 0 {
			size = quantity.Size(i.Size)
			used = quantity.Size(i.UsedBytes)
		}
		if i.Snapshots > 0 { // their blocks are not counted, so the image would look empty
			used += " + snapshots"
		}
		t.Row(i.Name, i.ConflictOf, size, used, i.Node)
	}
}

// removeConflicts carries out `image remove --conflicts`: it finds the conflict images, asks for confirmation, and
// removes them. It removes only the images that it found before the question, so an image that appears while the user
// thinks is kept.
func (c *cli) removeConflicts(ctx context.Context, s *admin.Client, args []string) error {
	scope, err := admin.ParsePoolScope(args[0])
	if err != nil {
		return err
	}
	found, err := c.findConflicts(ctx, s, args)
	if err != nil {
		return err
	}
	if len(found) == 0 {
		return c.Show([]treeItem{}, func(*term.Table) {})
	}

	r := &treeRun{scope: scope, site: s}
	images := map[*treeMember][]admin.Conflict{}
	var names []string
	for _, a := range found {
		m := &treeMember{Directory: a.Directory, run: r, err: a.Err}
		r.members = append(r.members, m)
		images[m] = a.Reply
		names = append(names, lists.Map(a.Reply, func(i admin.Conflict) string { return i.Name })...)
	}
	if len(names) > 0 {
		loss := "These conflict images hold writes that their images lack: " + overview.Some(names, questionNamesMax)
		if err := c.confirm(ctx, "Remove them for good?", prose.Plain(loss)); err != nil {
			return err
		}
	}
	inParallel(r.members, treeRunsMax, func(m *treeMember) { c.removeConflictsOf(ctx, m, images[m]) })
	return c.reportTree(r, treeRule{})
}

// removeConflictsOf removes the given conflict images from the directory m. It goes on after a failure. It records the
// removed names and the first error in m, for the report on all directories.
func (c *cli) removeConflictsOf(ctx context.Context, m *treeMember, images []admin.Conflict) {
	directory := events.DirectoryName{Pool: m.Pool, Path: m.Path}
	removed := []string{}
	for _, image := range images {
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		err := m.run.site.RemoveImage(ctx, events.ImageName{DirectoryName: directory, Image: image.Image.Image})
		cancel()
		switch {
		case err == nil:
			removed = append(removed, image.Image.Image)
		case fault.CodeOf(err) == fault.NotPrimary:
			m.output.Warnings = []prose.Text{"conflict images that came from its primary stay until they are removed there"}
		default:
			m.err = cmp.Or(m.err, fault.Ignore(fault.NotFound, err))
		}
	}
	m.output.Result = map[string][]string{"removed": removed}
	m.output.Rows = [][]string{{"removed:", strings.Join(removed, ", ")}}
}
