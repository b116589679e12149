package cli

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
)

// groupHelp explains the two kinds of snapshot names.
const groupHelp = `

POOL/DIR/IMAGE@SNAPSHOT is a snapshot of one image. POOL/DIR@SNAPSHOT is a
snapshot of every image of a directory, at one journal position. If an image and
a directory have the same name, write POOL/DIR/@SNAPSHOT for the directory.
You can give a snapshot's UUID in place of its name. A UUID is never reused.`

func newSnap(c *cli) *cobra.Command {
	return group("snap", "Manage snapshots of images and directories",
		newSnapCreate(c), newSnapList(c), newSnapRemove(c), newSnapRename(c), newSnapRollback(c),
		newSnapProtection(c, "protect", "Protect a snapshot from removal, so that it can be cloned", api.SnapProtect),
		newSnapProtection(c, "unprotect", "Remove the protection of a snapshot that has no clones", api.SnapUnprotect),
		newSnapLimit(c))
}

// freezeTimeout replaces the default of --timeout for a command that may wait for hosts to freeze and to thaw.
const freezeTimeout = time.Minute

func newSnapCreate(c *cli) *cobra.Command {
	var r api.SnapCreateRequest
	cmd := &cobra.Command{
		Use: "create POOL/DIR[/IMAGE]@SNAPSHOT", Short: "Create a snapshot of an image or of a whole directory",
		Long: `Creates a read-only snapshot that contains every write acknowledged so far.

With --freeze, each host that has the images open freezes their file systems or
guests meanwhile: see 'tidemark help freezer'. The command then fails, and leaves
no snapshot, unless every host confirms that its freeze held. It waits a minute,
unless --timeout is given.` + groupHelp,
		Args: takes(1, 1),
		PreRun: func(*cobra.Command, []string) {
			if r.Freeze {
				c.allowFreeze()
			}
		},
		RunE: c.requestTarget(func(ctx context.Context, s *admin.Client, t admin.Target) error {
			r.SnapRequest = api.SnapRequest{Image: t.Image, Snapshot: t.Snapshot}
			made, err := api.SnapCreate.Call(ctx, s.Host(t.Directory), r)
			if err != nil {
				return err
			}
			if t.Image == "" {
				if local := s.LocalImages(ctx, t.Directory); local != "" {
					c.Infof("local images are left out: %s", local)
				}
			}
			return c.Show(term.List(made), func(t *term.Table) { snapshotRows(t, made...) })
		}),
	}
	cmd.Flags().BoolVar(&r.Freeze, "freeze", false, "run the freeze and thaw hooks of the hosts that have the images open")
	return cmd
}

// allowFreeze gives the command the time for a freeze, unless --timeout is given.
func (c *cli) allowFreeze() {
	if !c.site.changed("timeout") {
		c.timeout = freezeTimeout
	}
}

func newSnapRemove(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "remove POOL/DIR[/IMAGE]@SNAPSHOT", Short: "Remove a snapshot of an image, or one of a whole directory",
		Long: "Removes a snapshot, unless it is protected." + groupHelp,
		Args: takes(1, 1),
		RunE: c.requestTarget(func(ctx context.Context, s *admin.Client, t admin.Target) error {
			if err := api.SnapRemove.Do(ctx, s.Host(t.Directory), api.SnapRequest{Image: t.Image, Snapshot: t.Snapshot}); err != nil {
				return err
			}
			return c.ShowRemoved(t.String())
		}),
	}
}

// requestTarget is [cli.request] for a command whose argument is a snapshot of an image or a directory.
func (c *cli) requestTarget(f func(context.Context, *admin.Client, admin.Target) error) func(*cobra.Command, []string) error {
	return c.request(func(ctx context.Context, s *admin.Client, args []string) error {
		if !strings.Contains(args[0], "@") {
			return fault.New(fault.Usage, "%q names no snapshot: write it like POOL/DIR/IMAGE@SNAPSHOT or POOL/DIR@SNAPSHOT", args[0])
		}
		t, err := s.Find(ctx, args[0])
		if err != nil {
			return err
		}
		return f(ctx, s, t)
	})
}

func newSnapList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list POOL/DIR[/IMAGE]", Short: "List the snapshots of an image, or of all images of a directory", Args: takes(1, 1),
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			if strings.Contains(args[0], "@") {
				return fault.New(fault.Usage, "%q names a snapshot, not an image", args[0])
			}
			t, err := s.Find(ctx, args[0])
			if err != nil {
				return err
			}
			all, err := api.SnapList.Call(ctx, s.Host(t.Directory), api.ImageRequest{Image: t.Image})
			if err != nil {
				return err
			}
			slices.SortStableFunc(all, func(a, b api.Snapshot) int {
				return cmp.Or(cmp.Compare(a.Position, b.Position), cmp.Compare(a.Name, b.Name))
			})
			return c.Show(term.List(all), func(t *term.Table) { snapshotRows(t, all...) })
		}),
	}
}

func newSnapRename(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "rename POOL/DIR/IMAGE@SNAPSHOT NEWNAME", Short: "Rename a snapshot", Args: takes(2, 2),
		Long: `Renames a snapshot. NEWNAME is the part after the @, or POOL/DIR/IMAGE@NEWNAME
for the same image.`,
		RunE: c.request(named(admin.ParseSnapshot, func(ctx context.Context, s *admin.Client, name events.ImageName, args []string) error {
			renamed := args[1]
			if strings.ContainsAny(renamed, "/@") {
				other, err := admin.ParseSnapshot(renamed)
				if err != nil {
					return err
				}
				if other.DirectoryName != name.DirectoryName || other.Image != name.Image {
					return fault.New(fault.Usage, "new name %q: it is of another image than %s", args[1], name.Join(name.Image))
				}
				renamed = other.Snapshot
			} else if err := events.CheckName(renamed); err != nil {
				return fault.New(fault.Usage, "new name: %w", err)
			}
			return changeSnapshot(ctx, c, s, name, api.SnapRename,
				api.SnapRenameRequest{Image: name.Image, Snapshot: name.Snapshot, NewName: renamed})
		})),
	}
}

func newSnapRollback(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "rollback POOL/DIR[/IMAGE]@SNAPSHOT", Short: "Roll an image back to a snapshot, or all images of a directory", Args: takes(1, 1),
		Long: `Restores the size and content of an image from a snapshot. Later writes are lost
at every site, unless another snapshot has them. Stop all writers first: a
mounted file system does not notice the rollback.

With a directory it rolls back each image that has the snapshot, and none if one of
them is open for writing. If the site fails meanwhile, run it again. For a protected
guest, use 'guest rollback'.`,
		RunE: c.requestTarget(func(ctx context.Context, s *admin.Client, t admin.Target) error {
			if t.Image == "" {
				if site, err := api.SiteInfo.Call(ctx, s, api.Nothing{}); err != nil || site.Level < events.LevelWholeRollback {
					return cmp.Or[error](err, fault.New(fault.Usage, "this site rolls back only one image at a time: name the image, or upgrade the site"))
				}
			}
			if err := api.SnapRollback.Do(ctx, s.Host(t.Directory), api.SnapRequest{Image: t.Image, Snapshot: t.Snapshot}); err != nil {
				return err
			}
			return c.ShowDone("rolled_back", t.String())
		}),
	}
}

func newSnapProtection(c *cli, verb, short string, request api.HostRequest[api.SnapRequest, api.Snapshot]) *cobra.Command {
	return &cobra.Command{
		Use: verb + " POOL/DIR/IMAGE@SNAPSHOT", Short: short, Args: takes(1, 1),
		RunE: c.request(named(admin.ParseSnapshot, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
			return changeSnapshot(ctx, c, s, name, request, api.SnapRequest{Image: name.Image, Snapshot: name.Snapshot})
		})),
	}
}

// changeSnapshot sends a request and prints the snapshot in the reply.
func changeSnapshot[Body any](
	ctx context.Context, c *cli, s *admin.Client, name events.ImageName, request api.HostRequest[Body, api.Snapshot], body Body,
) error {
	snapshot, err := request.Call(ctx, s.HostOf(name.DirectoryName), body)
	if err != nil {
		return s.ExplainDirectorySnapshot(ctx, name, err)
	}
	return c.Show(snapshot, func(t *term.Table) { snapshotRows(t, snapshot) })
}

func newSnapLimit(c *cli) *cobra.Command {
	change := func(ctx context.Context, s *admin.Client, image string, limit uint32) error {
		name, err := admin.ParseImage(image)
		if err != nil {
			return err
		}
		if err := api.SnapLimit.Do(ctx, s.HostOf(name.DirectoryName), api.SnapLimitRequest{Image: name.Image, Limit: limit}); err != nil {
			return err
		}
		result := map[string]any{"image": name.String(), "snapshot_limit": limit}
		return c.Show(result, func(t *term.Table) {
			t.Row("image:", name)
			t.Row("limit:", snapshotLimitText(limit))
		})
	}
	return group("limit", "Limit the number of snapshots of an image",
		&cobra.Command{
			Use: "set POOL/DIR/IMAGE N", Short: "Allow at most N snapshots of an image", Args: takes(2, 2),
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				n, err := strconv.ParseUint(args[1], 10, 32)
				if err != nil || n < 1 || n > events.SnapshotsMax {
					return fault.New(fault.Usage, "limit %q: it is a number from 1 to %d; `snap limit clear` lifts it", args[1], events.SnapshotsMax)
				}
				return change(ctx, s, args[0], uint32(n))
			}),
		},
		&cobra.Command{
			Use: "clear POOL/DIR/IMAGE", Short: "Remove an image's snapshot limit", Args: takes(1, 1),
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error { return change(ctx, s, args[0], 0) }),
		},
	)
}

func snapshotLimitText(limit uint32) string {
	if limit == 0 || limit == events.SnapshotsMax || limit == math.MaxUint32 {
		return "none"
	}
	return strconv.FormatUint(uint64(limit), 10)
}

// snapshotRows prints a table of snapshots. The last column, FROZEN, says whether the guests' file systems were frozen
// for a snapshot. It appears only if that is true of one of them, because scripts take the UUID from the end of a line.
func snapshotRows(t *term.Table, snapshots ...api.Snapshot) {
	anyFrozen := slices.ContainsFunc(snapshots, func(s api.Snapshot) bool { return s.Frozen })
	row := func(cells ...any) {
		if !anyFrozen {
			cells = cells[:len(cells)-1]
		}
		t.Row(cells...)
	}
	row("SNAPSHOT", "SIZE", "USED", "POSITION", "CREATED", "PROTECTED", "CLONES", "UUID", "FROZEN")
	for _, s := range snapshots {
		row(s.Name, quantity.Size(s.Size), quantity.Size(s.UsedBytes), s.Position, s.Created.Time().Format(time.RFC3339),
			yesNo(s.Protected), s.Children, s.UUID, yesNo(s.Frozen))
	}
}
