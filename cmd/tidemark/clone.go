package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/internal/api"
)

func newClone(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "clone POOL/DIR/IMAGE@SNAPSHOT NEWIMAGE", Short: "Create an image from a protected snapshot", Args: takes(2, 2),
		Long: `Creates an image with the size and content of a snapshot. It takes no space
until it is written. The snapshot must be protected, and stays protected while
it has clones; 'tidemark flatten' detaches a clone. NEWIMAGE is in the same
directory: give its name alone or POOL/DIR/NEWIMAGE.`,
		RunE: c.request(func(ctx context.Context, s *client, args []string) error {
			name, err := parseSnapshot(args[0])
			if err != nil {
				return err
			}
			clone, err := sibling(name.DirectoryName, args[1])
			if err != nil {
				return err
			}
			image, err := askByName[api.Image](ctx, s, name.DirectoryName, api.ImageClone,
				api.ImageCloneRequest{Image: name.Image, Snapshot: name.Snapshot, NewName: clone})
			if err != nil {
				return s.explainDirectorySnapshot(ctx, name, err)
			}
			return c.show(image, func(t *table) { imageRows(t, image) })
		}),
	}
}
