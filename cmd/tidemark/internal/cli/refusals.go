package cli

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/restartcheck"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
)

func newConfigRefusals(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "refusals", Short: "List the connections that this host's units would refuse after a restart", Args: takes(0, 0),
		Long: `Examines each running systemd service of serve, gateway or backup serve, with the settings
that its next start would have. Lists the established connections whose user it would not
admit, and the services whose settings would keep them from starting. Prints nothing if
there are none. It cannot know of a client that is not connected now.

It needs root. The package runs it at an upgrade, and needrestart spares these units.`,
	}
	onlyUnits := cmd.Flags().Bool("units", false, "print only the names of the units")
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		all, err := restartcheck.Find(ctx, func(start restartcheck.Start) ([]restartcheck.Listener, error) { return listenersOf(cmd.Root(), start) })
		if err != nil {
			return err
		}
		if !*onlyUnits {
			return c.Show(all, func(t *term.Table) { showRefusals(t, all) })
		}
		units := restartcheck.Units(all)
		return c.Show(units, func(t *term.Table) {
			for _, unit := range units {
				t.Line(unit)
			}
		})
	})
	return cmd
}

func showRefusals(t *term.Table, all []restartcheck.Refusal) {
	var ways []string
	for _, r := range all {
		if r.Error != "" {
			t.Line(r.Unit + " would not start: " + r.Error)
			continue
		}
		t.Line(r.Unit + " would refuse " + r.User + ", process " + r.Process + ", at " + r.Listener)
		if way := "the way in at " + r.Listener + ": " + r.WayIn; !slices.Contains(ways, way) {
			ways = append(ways, way)
		}
	}
	for _, way := range ways {
		t.Line(way)
	}
}

// listenersOf loads the settings of a process as that process would, and returns its listeners that may refuse a user.
func listenersOf(root *cobra.Command, start restartcheck.Start) ([]restartcheck.Listener, error) {
	command, args, _ := root.Find(start.Args) // an unknown command opens no listener
	switch command.CommandPath() {
	case "tidemark serve":
		cmd, shared := &cobra.Command{}, new(cli)
		shared.register(cmd.Flags())
		s := newSettings(cmd)
		s.start = &start
		if err := cmd.ParseFlags(args); err != nil {
			return nil, err
		}
		if err := s.load(cmd, nil); err != nil {
			return nil, err
		}
		if s.flags.Changed("nats-url") {
			s.cfg.NATSURL = shared.natsURL
		}
		all, err := s.cfg.Listeners()
		return all, s.locate(err)
	case "tidemark gateway":
		cmd, s := scratchGateway()
		s.start = &start
		if err := cmd.ParseFlags(args); err != nil {
			return nil, err
		}
		if err := s.load(cmd, nil); err != nil {
			return nil, err
		}
		all, err := s.cfg.Listeners(start.Sockets)
		return all, s.locate(err)
	case "tidemark backup serve":
		cmd, cfg := &cobra.Command{}, &server.Backups{}
		new(cli).register(cmd.Flags())
		cfg.Register(cmd.Flags())
		if err := cmd.ParseFlags(args); err != nil {
			return nil, err
		}
		return cfg.Listeners()
	}
	return nil, nil
}
