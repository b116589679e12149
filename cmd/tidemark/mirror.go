package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/internal/proto/api"
)

func newMirror(c *cli) *cobra.Command {
	return group("mirror", "Manage replicas, peers and failover",
		&cobra.Command{
			Use: "enable POOL", Short: "Enable mirroring of a pool", Args: takes(1, 1),
			RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
				return c.changePool(ctx, s, api.MirrorEnable, args[0])
			}),
		},
		&cobra.Command{
			Use: "disable POOL", Short: "Disable mirroring of a pool", Args: takes(1, 1),
			RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
				return c.changePool(ctx, s, api.MirrorDisable, args[0])
			}),
		},
		newMirrorAdd(c),
		newMirrorRemove(c),
		newMirrorStatus(c),
		newMirrorPromote(c),
		newMirrorDemote(c),
		newMirrorResync(c), newMirrorSet(c), newMirrorDirmap(c), newMirrorDiscard(c), newMirrorDistribution(c), newMirrorDaemons(c), newMirrorPlacement(c), newMirrorVerify(c),
		newMirrorAvailable(c), newMirrorPause(c), newMirrorResume(c), newMirrorTrash(c),
		newPeer(c),
	)
}
