package cli

import (
	"log/slog"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
)

func newBackupServe(c *cli) *cobra.Command {
	var cfg server.Backups
	cmd := &cobra.Command{
		Use: "serve FILE --nbd ADDR", Short: "Serve backups over NBD, without a site or a restore", Args: takes(1, 1),
		Long: `Serves the repository that FILE describes, as for 'serve --backup-repo', and never writes
to it. The exports are POOL/DIR/IMAGE@latest, @ID and @TIME. Prints one line that starts
with "ready" when it listens.

While the repository does not answer, reads wait. Data that are missing or damaged give
an I/O error.

With --scratch the exports take writes, which stay in that folder. It holds each
directory to the first backup that is used, also after a restart, and fetches the rest
of that while there is room. Until the log says that it is fetched, a schedule or a
command that removes the backup destroys the disks.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			c.started = true
			return cfg.Run(cmd.Context(), args[0], c.timeouts.Timeouts, c.Logger(slog.LevelInfo), c.Out)
		},
	}
	cfg.Register(cmd.Flags())
	return cmd
}
