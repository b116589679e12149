package cli

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

func newMirrorRemove(c *cli) *cobra.Command {
	var all bool
	var r api.Removal
	cmd := &cobra.Command{
		Use: "remove POOL/DIR", Short: "Delete this site's replica, or stop adding replicas of a tree", Args: takes(1, 1),
		Long: `Deletes this site's replica of a directory, and excludes it from any followed
tree.

While the primary cannot be reached, the replica may be the last copy. It is then
removed, but its data are kept: 'tidemark mirror removed' lists them, 'tidemark
mirror add' brings the replica back, and --force deletes them.

With POOL/DIR/... or --all nothing is deleted: new directories no longer get
replicas. Existing replicas continue until you remove each of them. With a tree
and --force, the command only deletes the kept data of removed replicas.

A replica has ended if its primary has removed the directory. Deleting it excludes
nothing. --ended deletes only such a replica or, with a tree, all of them that
'tidemark mirror keep' has not kept.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			name, tree, err := parseTree(args[0], all)
			r.DirectoryName = name
			switch {
			case err != nil:
				return err
			case r.Ended:
				removeEnded := func(name events.DirectoryName) error {
					r.DirectoryName = name
					return api.MirrorRemove.Do(ctx, s, r)
				}
				return c.eachEnded(ctx, s, admin.Scope{DirectoryName: name, Tree: tree}, "removed", removeEnded)
			case tree && r.Force:
				return c.deleteKept(ctx, s, r)
			case tree:
				return c.unfollowTree(ctx, s, name)
			}
			return c.removeReplica(ctx, s, r)
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "stop adding replicas at and below this path; existing replicas stay")
	cmd.Flags().BoolVar(&r.Force, "force", false, "delete the data even if the primary cannot be reached, or if they were kept for that reason")
	cmd.Flags().BoolVar(&r.Ended, "ended", false, "delete only replicas whose primary has removed the directory")
	abandonFlag(cmd, &r.AbandonUndelivered)
	return cmd
}

// removeReplica removes this site's replica of one directory. If the primary cannot be reached, the replica may be the
// last copy, so the site keeps its data. removeReplica then tells the user so.
func (c *cli) removeReplica(ctx context.Context, s *admin.Client, r api.Removal) error {
	if err := api.MirrorRemove.Do(ctx, s, r); err != nil {
		return err
	}
	name := r.DirectoryName
	kept, _ := s.RemovedReplicas(ctx, admin.Scope{DirectoryName: name}) // the replica is removed even if this lookup fails
	if len(kept) == 0 {
		return c.ShowRemoved(name.String())
	}
	message := "its primary cannot be reached, so its copy is kept: " + hints.Kept(name)
	c.InfoAbout(name, "%s", message)
	return c.Show(map[string]any{"removed": name.String(), "kept": name.String(), "message": message}, func(t *term.Table) {
		t.Row("removed " + name.String())
	})
}

// deleteKept carries out `mirror remove --force` for the tree that r names. It deletes the data that the site has kept
// of replicas that were removed while their primary could not be reached. It fails if the tree has no such data.
func (c *cli) deleteKept(ctx context.Context, s *admin.Client, r api.Removal) error {
	scope := admin.Scope{DirectoryName: r.DirectoryName, Tree: true}
	kept, err := s.RemovedReplicas(ctx, scope)
	if err != nil {
		return err
	}
	if len(kept) == 0 {
		return fault.New(fault.NotFound, "no removed replica is kept in %s; without --force, the command stops adding replicas there", scope)
	}
	for _, d := range kept {
		r.Path = d.Path
		if err := api.MirrorRemove.Do(ctx, s, r); err != nil {
			return err
		}
	}
	return c.Show(kept, func(t *term.Table) {
		for _, d := range kept {
			t.Row("removed " + d.Name)
		}
	})
}

func newMirrorRemoved(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "removed [POOL]", Short: "List the removed replicas whose data are kept", Args: takes(0, 1),
		Long: `Lists the replicas that were removed while their primary could not be reached.
Their data take space until 'tidemark mirror remove --force' deletes them.
'tidemark mirror add' brings one back, also while its primary is down.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) (err error) {
			var scope admin.Scope
			if len(args) > 0 {
				if scope, err = admin.ParsePoolScope(args[0]); err != nil {
					return err
				}
			}
			kept, err := s.RemovedReplicas(ctx, scope)
			if err != nil {
				return err
			}
			return c.Show(term.List(kept), func(t *term.Table) {
				t.Row("DIRECTORY", "NODE", "CONTENT")
				for _, a := range admin.CallHosts(ctx, s, kept, api.DirectoryStatus) {
					content := ""
					if a.Reply.Contents != nil {
						content = contentsText(a.Reply.Contents)
					}
					t.Row(a.Directory.Name, a.Directory.MappedTo, content)
				}
			})
		}),
	}
}

// noteKept prints a note if the site still keeps the data of replicas that were removed while their primary could not
// be reached. The usual listings do not show those data. It prints nothing with -o json, or if the policy service has
// not answered an earlier request (s.FromLog).
func (c *cli) noteKept(ctx context.Context, s *admin.Client) {
	if c.JSON() || s.FromLog() {
		return
	}
	if kept, _ := s.RemovedReplicas(ctx, admin.Scope{}); len(kept) > 0 { // a note is best effort
		count := quantity.Count(len(kept), "removed replica", "removed replicas")
		c.Infof("the data of %s are kept: `%s`", count, hints.Command("mirror", "removed"))
	}
}
