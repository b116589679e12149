package host

import (
	"context"

	"tidemark/internal/feature/scrub/compare"
)

// Compare compares the copy with the directory's other copies, as a step of a scrub. See [compare.Run].
func (c *Copy) Compare(ctx context.Context, o compare.Options) (compare.Result, error) {
	others := c.Repairs.Others
	peers := others.Peers()
	defer func() {
		for _, peer := range peers {
			peer.Close()
		}
	}()
	return compare.Run(ctx, compare.Config{
		Store: c.Store, Node: c.Dir.Service.Node.Name, Timeouts: compare.DefaultTimeouts(),
		Site: compare.Others(others.Site(), c.Store, others.Self), Peers: compare.Others(peers, c.Store, others.Self),
		Repair: func(ctx context.Context) error {
			_, err := c.Repairs.Repair(ctx, c.Store.Integrity().Damaged()...)
			return err
		},
	}, o)
}
