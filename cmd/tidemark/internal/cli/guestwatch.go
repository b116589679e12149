package cli

import (
	"context"
	"log/slog"

	"github.com/spf13/cobra"

	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
)

func newGuestWatch(c *cli) *cobra.Command {
	o := guest.WatchOptions{URI: hypervisor.DefaultURI}
	cmd := &cobra.Command{
		Use: "watch", Short: "Resume and start this host's guests, and report on them", Args: takes(0, 0),
		Long: `tidemark-guest-watch.service runs this as root at each hypervisor. It resumes
guests that an outage has paused, repeats starts that came too early, and tells
the sites what needs attention. It runs until it is stopped.`,
	}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		o.Log = slog.New(slog.NewTextHandler(c.Messages, nil))
		guest.Watch(ctx, o)
		return nil
	})
	return cmd
}
