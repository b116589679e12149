package cli

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/guest/confine"
	"tidemark/internal/guest/hypervisor"
)

func newGuestGrant(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "grant DOMAIN IMAGE", Short: "Let a domain open an image outside its directory", Args: takes(2, 2),
		Long: `A domain's qemu may open only its guest's directory, and the images in its
definition. Run this before you attach another image to a running domain.
The grant lasts until the domain next stops. It needs no site.`,
	}
	var flags guestFlags
	flags.registerConnect(cmd)
	readOnly := cmd.Flags().Bool("read-only", false, "let the domain only read the image")
	revoke := cmd.Flags().Bool("revoke", false, "end the grant; the domain keeps a disk that is attached")
	cmd.MarkFlagsMutuallyExclusive("read-only", "revoke")
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		image, err := confine.ParseExport(args[1])
		if err != nil {
			return fault.New(fault.Usage, "%w", err)
		}
		host, err := flags.open(ctx)
		if err != nil {
			return err
		}
		defer host.Conn.Close()
		domain, err := host.Conn.Domain(ctx, args[0])
		if errors.Is(err, hypervisor.ErrNotFound) {
			return fault.New(fault.NotFound, "%s has no domain %q: `virsh list --all` shows the names", host.Conn.URI(), args[0])
		} else if err != nil {
			return err
		}

		result := "granted"
		if *revoke {
			result = "revoked"
			err = host.Revoke(ctx, domain.UUID(), image)
		} else {
			err = host.Grant(ctx, domain.UUID(), image, *readOnly)
		}
		if err != nil {
			return err
		}
		shown := map[string]string{"domain": domain.Name(), result: image.String()}
		return c.Show(shown, func(t *term.Table) { t.Row(result+":", image) })
	})
	return cmd
}
