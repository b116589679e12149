package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func newImageRepair(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "repair POOL/DIR/IMAGE", Short: "Repair unreadable blocks of an image from another site", Args: takes(1, 1),
		Long: `Reads an image and its snapshots at the primary, while the image stays in use.
Unreadable blocks are fetched from a site that has exactly the same version, and
rewritten. If any remain, they are listed and the exit code is 1.

To repair a replica, run: tidemark mirror verify --repair POOL/DIR`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := ParseImage(args[0])
			if err != nil {
				return err
			}
			r, err := longWork[api.Repaired](ctx, c, name.DirectoryName, "reading "+name.String(), api.ImageRepair, api.ImageRequest{Image: name.Image})
			if err != nil {
				return err
			}
			if err := c.Show(r, func(t *Table) { repairedRows(t, r) }); err != nil || len(r.Left) == 0 {
				return err
			}
			return fault.New(fault.Corrupt, "image %s: %d of %d damaged blocks still cannot be read: %s", name, r.Damaged-r.Repaired, r.Damaged, r.Left[0].Cause)
		}),
	}
}

func repairedRows(t *Table, r api.Repaired) {
	t.Row("objects read:", r.Objects)
	t.Row("blocks that could not be read:", r.Damaged)
	t.Row("repaired:", r.Repaired)
	if len(r.Left) == 0 {
		return
	}
	t.Gap()
	t.Row("OFFSET", "LENGTH", "CAUSE")
	for _, left := range r.Left {
		t.Row(left.Offset, overview.Size(left.Length), left.Cause)
	}
}
