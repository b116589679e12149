package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/status/overview"
	"tidemark/internal/transfer/diskfile"
	"tidemark/internal/transfer/imageio"
)

// transferTimeout is the default of --timeout for an import or an export. It outlasts the 30 s for which an owner lets
// a write wait for space, so that a full disk is reported as one.
const transferTimeout = 45 * time.Second

func newImageImport(c *cli) *cobra.Command {
	var o imageio.ImportOptions
	var format string
	var objectBytes flagvalue.Size
	cmd := &cobra.Command{
		Use: "import FILE|- POOL/DIR/IMAGE", Short: "Create an image from a file, a block device or a pipe", Args: takes(2, 2),
		Long: `Creates an image with the size and content of a disk, and its directory if that is
missing. Zeroes take no space. The image is named IMAGE.importing until it is
complete, and is removed if the import fails. After a kill, the next import of
that name removes it.

FILE is raw unless --format says otherwise. Without --format, one that looks like
another format, an archive, a backup, or a compressed or encrypted file is refused.
--format raw takes any bytes as they are. Other formats need qemu-img.

--timeout limits the wait for each answer (default here: 45s), not the whole import.`,
	}
	cmd.RunE = c.transfer(func(ctx context.Context, s imageio.Session, args []string) error {
		name, err := admin.ParseImage(args[1])
		if err != nil {
			return err
		}
		if cmd.Flags().Changed("format") {
			if o.Format, err = diskfile.ParseFormat(format); err != nil {
				return err
			}
		}
		o.ObjectSize = uint64(objectBytes)
		image, err := s.Import(ctx, args[0], name, o)
		if err != nil {
			return err
		}
		if image.SingleMaster {
			c.Warn(overview.SingleMasterText([]string{name.DirectoryName.String()}, 1))
		}
		return c.Show(image, func(t *term.Table) { imageRows(t, image.Image) })
	})
	cmd.Flags().StringVar(&format, "format", "", "`format` of FILE: raw, qcow2, vmdk, vhdx, vdi, vpc (also vhd), qed, parallels, qcow, dmg, bochs or cloop")
	cmd.Flags().BoolVar(&o.AllowOtherFiles, "allow-other-files", false, "read the backing files, data files and extents that FILE names; only for a file that you trust")
	cmd.Flags().Var(&objectBytes, "object-size", "size of the image's objects, a power of two (default 4MiB)")
	return cmd
}

func newImageExport(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "export POOL/DIR/IMAGE[@SNAPSHOT] FILE|-", Short: "Write an image or a snapshot to a raw file, a block device or a pipe", Args: takes(2, 2),
		Long: `Writes an image as it is at one moment, while it stays in use: the command takes a
snapshot, and removes it at the end. A replica can take none, so there the export
of an image fails if the image changes meanwhile.

A file is sparse, has mode 0600, and gets its name when it is complete and synced.
With "-", standard output has the disk and nothing else.

--timeout limits the wait for each answer (default here: 45s), not the whole export.`,
		RunE: c.transfer(func(ctx context.Context, s imageio.Session, args []string) error {
			name, err := events.ParseImage(args[0])
			if err != nil {
				return fault.New(fault.Usage, "%w", err)
			}
			done, err := s.Export(ctx, name, args[1], force)
			if err != nil || diskfile.IsStdout(args[1], c.Out) {
				return err
			}
			return c.Show(done, func(t *term.Table) {
				t.Row("IMAGE", "SIZE", "FILE")
				t.Row(done.Image, quantity.Size(done.Size), done.File)
			})
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "overwrite an existing file or a block device")
	return cmd
}

// transfer returns the run function of `image import` or `image export`, which calls f with a session at the site. An
// import that fails must remove its incomplete image, and an export must remove its snapshot. Neither a closed pipe nor
// a closed terminal may therefore kill the process.
func (c *cli) transfer(f func(context.Context, imageio.Session, []string) error) func(*cobra.Command, []string) error {
	return c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
		ctx, stop := untilHangUp(ctx)
		defer stop()
		timeout := transferTimeout
		if c.site.changed("timeout") {
			timeout = c.timeout
		}
		session := imageio.Session{Site: s, Console: &c.Console, Progress: c.Progress(), In: c.In, Out: c.Out, Timeout: timeout}
		return f(ctx, session, args)
	})
}
