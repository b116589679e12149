package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func newMirrorPlacement(c *cli) *cobra.Command {
	var throttle time.Duration
	var by string
	var syncs int
	cmd := &cobra.Command{
		Use: "placement", Short: "Show or change how replicas are spread over the site's nodes", Args: takes(0, 0),
		Long: `Replicas are spread evenly over the site's nodes. When a node joins or has more
than its share, only the surplus moves. A replica that moves is synced again.
Primary directories never move while their node is alive.

--first-syncs limits concurrent first syncs and resyncs for the whole site.
'tidemark mirror status' shows each one's place in the queue.`,
	}
	DurationVar(cmd.Flags(), &throttle, "throttle", 0, "how long a replica stays at a node before it may be moved again; 0s: not at all")
	cmd.Flags().StringVar(&by, "by", "", "what to balance: count, size or writes")
	cmd.Flags().IntVar(&syncs, "first-syncs", 0, "how many first syncs and resyncs may be under way in the site at a time")
	cmd.RunE = c.request(func(ctx context.Context, s *Client, _ []string) error {
		var request api.PlacementSettings
		if cmd.Flags().Changed("throttle") {
			request.Throttle = &throttle
		}
		if cmd.Flags().Changed("by") {
			request.By = (*events.Balance)(&by)
		}
		if cmd.Flags().Changed("first-syncs") {
			request.FirstSyncs = &syncs
		}
		p, err := Call[api.Placement](ctx, s, api.MirrorPlacement, request)
		if err != nil {
			return err
		}
		return c.Show(p, func(t *Table) {
			t.Row("THROTTLE", "BY")
			t.Row(time.Duration(p.Throttle*float64(time.Second)).String(), p.By)
			t.Gap()
			t.Row("FIRST SYNCS AT A TIME")
			t.Row(p.FirstSyncs)
		})
	})
	return cmd
}
