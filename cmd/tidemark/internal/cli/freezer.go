package cli

import (
	"log/slog"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
)

func newFreezer(c *cli) *cobra.Command {
	var cfg server.Freezer
	cmd := &cobra.Command{
		Use: "freezer", Short: "Run this host's freeze and thaw hooks, for frozen snapshots", Args: takes(0, 0),
		Long: `Runs the programs in the --hooks folder when a gateway or a node of this host asks
for it, around 'snap create --freeze' and the snapshots of a schedule with
--freeze. It needs root for the shipped hooks. It connects to no site, and a
request has only the names of images. Prints one line that starts with "ready"
when it listens.

A hook is run as 'HOOK freeze IMAGE...', and prints the images whose users it has
frozen, one on each line. It is then run as 'HOOK thaw IMAGE...', and prints those
that were still frozen. A thaw may be repeated, and may follow a freeze that has
failed or was killed.

The thaw begins after 25s at the latest, and at once if the caller goes away. At
its start the freezer thaws whatever the --state folder lists.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.started = true
			return cfg.Run(cmd.Context(), c.timeouts.Freezer, c.Logger(slog.LevelInfo), c.Out)
		},
	}
	cfg.Register(cmd.Flags())
	return cmd
}
