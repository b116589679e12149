package cli

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

func newMirrorTrash(c *cli) *cobra.Command {
	return group("trash", "Manage images that a replica keeps after their removal",
		newTrashList(c), newTrashRestore(c), newTrashRemove(c))
}

func newTrashList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list [POOL[/DIR]]", Short: "List images that were removed at the primary and are kept here", Args: takes(0, 1),
		Long: `Lists the images that were removed at the primary and can be restored here, oldest
first in each directory: "tidemark mirror set --keep-removed" says for how long. Each
gets a new name in the trash, under which you can also read it over NBD.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			dirs, err := s.Directories(ctx, args)
			if err != nil {
				return err
			}
			var images []api.RemovedImage
			var unanswered error
			for _, a := range admin.CallHosts(ctx, s, dirs, api.TrashList) {
				images = append(images, a.Reply.Images...)
				unanswered = errors.Join(unanswered, a.Err)
				keepsNothing := a.Err == nil && a.Reply.Keep == 0 && a.Directory.Role == events.Slave
				if keepsNothing && len(dirs) == 1 {
					keep := hints.Command("mirror", "set", "--keep-removed", "7d", a.Directory.Name)
					c.Infof("%s: images that are removed at the primary are not kept here; `%s` has them kept", a.Directory.Name, keep)
				}
			}

			err = c.Show(term.List(images), func(t *term.Table) {
				t.Row("IMAGE", "KEPT AS", "SIZE", "USED", "REMOVED", "KEPT UNTIL")
				for _, i := range images {
					t.Row(i.Name, i.Image, quantity.Size(i.Size), quantity.Size(i.UsedBytes),
						i.Removed.Time().Format(time.RFC3339), i.KeptUntil.Time().Format(time.RFC3339))
				}
			})
			if err != nil {
				return err
			}
			return unanswered // the directories that did not answer
		}),
	}
}

func newTrashRestore(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "restore POOL/DIR/IMAGE NEWIMAGE", Short: "Restore a removed image", Args: takes(2, 2),
		Long: `Creates NEWIMAGE with the content that an image had when it was removed at the
primary. The removed image stays in the trash. NEWIMAGE must be in a directory
that is primary here: the same one after a promotion, or POOL/DIR/NEWIMAGE,
whose directory is created if needed. It is named NEWIMAGE.restoring until it is
complete. The restore continues if this command is interrupted.`,
		RunE: c.withClient(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, args []string) (err error) {
			into := events.ImageName{DirectoryName: name.DirectoryName, Image: args[1]}
			if strings.Contains(args[1], "/") {
				if into, err = admin.ParseImage(args[1]); err != nil {
					return err
				}
			} else if err := events.CheckName(args[1]); err != nil {
				return fault.New(fault.Usage, "new name: %w", err)
			}

			reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			from, removed, err := s.RemovedImage(reqCtx, name)
			if err != nil {
				return err
			}
			// The target directory is created only if it is not the removed image's own. That one may be a replica that has
			// ended, and a new directory would take its name.
			if into.DirectoryName != name.DirectoryName {
				if err := s.EnsureDirectory(reqCtx, into.DirectoryName); err != nil {
					return err
				}
			}

			image, err := api.TrashRestore.Call(ctx, c.withProgress(into.DirectoryName, "restoring "+into.String()),
				api.TrashRestoreRequest{From: from.ID, Image: removed.Image, NewName: into.Image})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *term.Table) { imageRows(t, image) })
		})),
	}
}

func newTrashRemove(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "remove POOL/DIR/IMAGE", Short: "Delete an image from the trash", Args: takes(1, 1),
		RunE: c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
			_, removed, err := s.RemovedImage(ctx, name)
			if err != nil {
				return err
			}
			if err := api.TrashRemove.Do(ctx, s.HostOf(name.DirectoryName), api.ImageRequest{Image: removed.Image}); err != nil {
				return err
			}
			return c.ShowRemoved(name.Join(removed.Image))
		})),
	}
}
