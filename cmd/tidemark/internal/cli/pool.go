package cli

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/admin"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/proto/api"
)

func newPool(c *cli) *cobra.Command {
	return group("pool", "Manage pools: named sets of directories",
		&cobra.Command{
			Use: "create POOL", Short: "Create a pool", Args: takes(1, 1),
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				return c.changePool(ctx, s, api.PoolCreate, args[0])
			}),
		},
		&cobra.Command{
			Use: "list", Short: "List the pools", Args: takes(0, 0),
			RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
				pools, err := admin.Call[[]api.Pool](ctx, s, api.PoolList, api.Nothing{})
				if err != nil {
					return err
				}
				return c.Show(term.List(pools), func(t *term.Table) { poolRows(t, pools...) })
			}),
		},
		&cobra.Command{
			Use: "remove POOL", Short: "Remove an empty pool", Args: takes(1, 1),
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				pool, err := admin.ParsePool(args[0])
				if err != nil {
					return err
				}
				if _, err := admin.Call[api.Nothing](ctx, s, api.PoolRemove, pool); err != nil {
					return err
				}
				return c.ShowRemoved(pool.Pool)
			}),
		},
	)
}

// changePool sends a request with a pool's name, and prints the pool in the reply.
func (c *cli) changePool(ctx context.Context, s *admin.Client, subject, name string) error {
	pool, err := admin.ParsePool(name)
	if err != nil {
		return err
	}
	if pool, err = admin.Call[api.Pool](ctx, s, subject, pool); err != nil {
		return err
	}
	return c.Show(pool, func(t *term.Table) { poolRows(t, pool) })
}

func poolRows(t *term.Table, pools ...api.Pool) {
	t.Row("POOL", "MIRRORING", "DIRECTORIES", "PEERS")
	for _, p := range pools {
		t.Row(p.Pool, onOff(p.Mirroring), p.Directories, p.Peers)
	}
}

func onOff(b bool) string {
	if b {
		return "on"
	}
	return "off"
}
