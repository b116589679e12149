package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/daemon/restoreguard"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

// defaultGuestbook is the variable with which the systemd units propose a location outside the data volume. Unlike the
// flag's own variable, it yields to a configuration file and to a guestbook that already exists next to the data
// folder.
const defaultGuestbook = "TIDEMARK_DEFAULT_GUESTBOOK"

func (cfg *serveConfig) guestbookFile() (string, error) {
	data, err := filepath.Abs(cfg.data) // so that "." also has a name
	if err != nil {
		return "", fmt.Errorf("find a place beside the data folder: %w", err)
	}
	file := data + ".guests"
	if offered := os.Getenv(defaultGuestbook); offered != "" {
		_, beside := os.Stat(file)
		if _, err := os.Stat(filepath.Dir(offered)); err == nil && beside != nil {
			file = offered
		}
	}
	return cmp.Or(cfg.auth.guestbook, file), nil
}

// runRestoreGuard records the site's users in the guestbook, and answers `access compare`, until ctx ends.
func (p *process) runRestoreGuard(ctx context.Context) error {
	own := map[string]string{restoreguard.SiteKey: p.creds.dialer.Public()}
	for name, key := range p.creds.own {
		own[name] = key.Public()
	}
	file, err := p.cfg.guestbookFile()
	if err != nil {
		return err
	}
	cfg := restoreguard.Config{
		Bus: p.bus, Log: p.log.With("part", "guestbook"), File: file, Otherwise: filepath.Join(p.cfg.data, "guests"),
		Site: p.node.Site.UUID, Name: p.node.Site.Name, Node: p.node.Name, Own: own,
	}
	guard, err := restoreguard.New(cfg)
	if err != nil {
		cfg.Log.Error("who was let in is not known: a restored backup is not noticed", "error", err)
		<-ctx.Done()
		return nil
	}
	stop, err := rpc.Serve(ctx, p.bus.Conn(), cfg.Log, guard.Handlers()...)
	if err != nil {
		return fmt.Errorf("answer requests about guests: %w", err)
	}
	defer stop()
	return guard.Run(ctx)
}

func newAccessCompare(c *cli) *cobra.Command {
	var accept bool
	cmd := &cobra.Command{
		Use: "compare", Short: "Show how a restored backup changed access to the site", Args: takes(0, 0),
		Long: `Restoring a backup also restores the peers, tokens and keys that were removed
after it was taken. Each process that runs the policy service records who has
access in a file beside its data folder, and detects a restore when it starts.
This command shows the differences and how to undo them. --accept confirms the
current state.`,
		RunE: c.request(func(ctx context.Context, s *Client, _ []string) error {
			b, err := s.Connect()
			if err != nil {
				return err
			}
			subject := api.GuestsCompare
			if accept {
				subject = api.GuestsAccept
			}
			all, err := rpc.CallEach[api.Guests](ctx, b.Conn(), subject, api.Nothing{})
			if err != nil {
				return err
			}
			if len(all) == 0 {
				return fault.New(fault.Timeout, "nobody compares: is `tidemark serve` with the policy service running at %s?", redact.URL(s.URL()))
			}
			return c.Show(List(all), func(t *Table) { guestRows(t, s.URL(), all) })
		}),
	}
	cmd.Flags().BoolVar(&accept, "accept", false, "accept the current peers, tokens and keys")
	return cmd
}

func guestRows(t *Table, url string, all []api.Guests) {
	if !slices.ContainsFunc(all, func(g api.Guests) bool { return g.Restored }) {
		t.Row("the site is not older than it was")
		return
	}
	t.Row("NODE", "WHO", "NAME", "POOL", "IS", "DO")
	for _, g := range all {
		for _, change := range g.Changes {
			t.Row(g.Node, change.Kind, change.Name, change.Pool, change.Change, hints.SaidTo(url, change.Do))
		}
		if g.Restored && len(g.Changes) == 0 {
			t.Row(g.Node, "-", "-", "-", "the same as before", hints.SaidTo(url, "tidemark access compare --accept"))
		}
	}
}

// restoreWarnings reports the nodes that have detected a restored backup.
func restoreWarnings(all []api.Guests) []overview.Warning {
	var found []overview.Warning
	for _, g := range all {
		if g.Restored {
			found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{
				What: g.Node, Message: fmt.Sprintf("the site is older than it was, as after a backup was restored: %d who may come in differ", len(g.Changes)),
				Do: "tidemark access compare",
			}})
		}
	}
	return found
}
