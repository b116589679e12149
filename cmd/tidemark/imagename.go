package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/internal/proto/api"
)

func newImageRename(c *cli) *cobra.Command {
	return newImageNaming(c, "rename", "Rename an image", api.ImageRename)
}

func newImageLink(c *cli) *cobra.Command {
	return newImageNaming(c, "link", "Add another name to an image", api.ImageLink)
}

// newImageNaming returns a command that takes an image and a new name in its directory.
func newImageNaming(c *cli, verb, short, request string) *cobra.Command {
	return &cobra.Command{
		Use: verb + " POOL/DIR/IMAGE NEWNAME", Short: short, Args: takes(2, 2),
		Long: short + `. NEWNAME is a name alone, or POOL/DIR/NEWNAME. An image
stays in its directory, because its data is in the directory's journal.`,
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, err := ParseImage(args[0])
			if err != nil {
				return err
			}
			renamed, err := ParseSibling(name.DirectoryName, args[1])
			if err != nil {
				return err
			}
			image, err := CallByName[api.Image](ctx, s, name.DirectoryName, request, api.ImageNameRequest{Image: name.Image, NewName: renamed})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *Table) { imageRows(t, image) })
		}),
	}
}
