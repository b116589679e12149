package cli

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func newPool(c *cli) *cobra.Command {
	return group("pool", "Manage pools: named sets of directories",
		&cobra.Command{
			Use: "create POOL", Short: "Create a pool", Args: takes(1, 1),
			Long: `Creates a pool. In a cluster its directories get three masters, and so survive the
loss of a node; 'tidemark pool set' changes that.`,
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				return c.changePool(ctx, s, api.PoolCreate, args[0])
			}),
		},
		&cobra.Command{
			Use: "list", Short: "List the pools", Args: takes(0, 0),
			RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
				pools, err := api.PoolList.Call(ctx, s, api.Nothing{})
				if err != nil {
					return err
				}
				return c.Show(term.List(pools), func(t *term.Table) { poolRows(t, pools...) })
			}),
		},
		newPoolSet(c),
		&cobra.Command{
			Use: "remove POOL", Short: "Remove an empty pool", Args: takes(1, 1),
			RunE: c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, _ []string) error {
				if err := api.PoolRemove.Do(ctx, s, pool); err != nil {
					return err
				}
				return c.ShowRemoved(pool.Pool)
			})),
		},
	)
}

func newPoolSet(c *cli) *cobra.Command {
	var masters int
	var scrubEvery flagvalue.Retention
	cmd := &cobra.Command{
		Use: "set POOL", Short: "Set the masters of a pool's new directories, and how often it is scrubbed", Args: takes(1, 1),
		Long: `Changes a pool's settings at this site. What you leave out stays as it is.

--masters is the default for the directories that are created, cloned or mirrored into
the pool from now on. It is 3 for a pool that was created in a cluster, and otherwise 1.
A directory has fewer while the site has too few nodes, and gets the rest when nodes
join. Existing directories do not change: use 'tidemark cluster set' for those.

--scrub-every applies to every copy of the pool's directories at this site. It is 30
days unless you set it.`,
	}
	cmd.Flags().IntVar(&masters, "masters", 0, "copies of each new directory that vote and can take over")
	cmd.Flags().Var(&scrubEvery, "scrub-every", "the time between two scrubs of a copy, such as 7d; off: never")
	cmd.RunE = c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, _ []string) error {
		request := api.PoolSettings{Pool: pool.Pool}
		if cmd.Flags().Changed("masters") {
			request.Masters = &masters
		}
		if cmd.Flags().Changed("scrub-every") {
			request.ScrubEvery = new(time.Duration(scrubEvery.Duration))
		}
		if request == (api.PoolSettings{Pool: pool.Pool}) {
			return fault.New(fault.Usage, "nothing to set: give --masters or --scrub-every")
		}
		reply, err := api.PoolSet.Call(ctx, s, request)
		if err != nil {
			return err
		}
		c.Warn(reply.Warnings...)
		return c.Show(reply, func(t *term.Table) { poolRows(t, reply.Pool) })
	}))
	return cmd
}

// changePool sends a request with a pool's name, and prints the pool in the reply.
func (c *cli) changePool(ctx context.Context, s *admin.Client, request api.Request[api.Pool, api.Pool], name string) error {
	pool, err := admin.ParsePool(name)
	if err != nil {
		return err
	}
	if pool, err = request.Call(ctx, s, pool); err != nil {
		return err
	}
	return c.Show(pool, func(t *term.Table) { poolRows(t, pool) })
}

func poolRows(t *term.Table, pools ...api.Pool) {
	t.Row("POOL", "MIRRORING", "DIRECTORIES", "PEERS", "MASTERS", "SCRUB EVERY")
	for _, p := range pools {
		t.Row(p.Pool, onOff(p.Mirroring), p.Directories, p.Peers, max(p.Masters, 1), scrubEveryText(p.ScrubEvery))
	}
}

// scrubEveryText formats a pool's scrub interval as --scrub-every accepts it.
func scrubEveryText(seconds *float64) string {
	const day = 24 * 60 * 60
	switch {
	case seconds == nil || *seconds == 0:
		return "off"
	case math.Mod(*seconds, day) == 0:
		return fmt.Sprintf("%.0fd", *seconds/day)
	}
	return settingText(*seconds)
}

func onOff(b bool) string {
	if b {
		return "on"
	}
	return "off"
}
