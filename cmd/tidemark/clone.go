package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/internal/proto/api"
)

func newClone(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "clone POOL/DIR/IMAGE@SNAPSHOT NEWIMAGE", Short: "Create an image from a protected snapshot, or a directory from a moment", Args: takes(2, 2),
		Long: `Creates an image with the size and content of a snapshot. It takes no space
until it is written. The snapshot must be protected, and stays protected while
it has clones; 'tidemark flatten' detaches a clone. NEWIMAGE is in the same
directory: give its name alone or POOL/DIR/NEWIMAGE.

'tidemark clone POOL/DIR --at MOMENT POOL/NEWDIR' creates a directory with all
images as they were at one moment, and returns when it takes writes. It shares
unchanged blocks with the first, and is a directory like any other. The clone
of a replica is a fail-over drill: replication goes on, peers that follow the
whole pool leave it out, and 'tidemark dir remove' throws it away.

` + momentHelp,
	}
	at := atFlag(cmd, "clone a whole directory as of this moment")
	ofImage := c.request(func(ctx context.Context, s *Client, args []string) error {
		return cloneImage(ctx, c, s, args[0], args[1])
	})
	ofDirectory := c.action(func(ctx context.Context, args []string) error {
		return cloneDirectory(ctx, c, args[0], args[1], at.Moment)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if at.String() != "" {
			return ofDirectory(cmd, args)
		}
		return ofImage(cmd, args)
	}
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		if at.String() != "" {
			return c.complete(cmd, placeholder("clone POOL/DIR POOL/NEWDIR", len(args)), args, typed)
		}
		return c.complete(cmd, placeholder(cmd.Use, len(args)), args, typed)
	}
	return cmd
}

func cloneImage(ctx context.Context, c *cli, s *Client, snapshot, newName string) error {
	name, err := ParseSnapshot(snapshot)
	if err != nil {
		return err
	}
	clone, err := ParseSibling(name.DirectoryName, newName)
	if err != nil {
		return err
	}
	image, err := CallByName[api.Image](ctx, s, name.DirectoryName, api.ImageClone,
		api.ImageCloneRequest{Image: name.Image, Snapshot: name.Snapshot, NewName: clone})
	if err != nil {
		return s.ExplainDirectorySnapshot(ctx, name, err)
	}
	return c.Show(image, func(t *Table) { imageRows(t, image) })
}
