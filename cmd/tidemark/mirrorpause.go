package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func newMirrorPause(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "pause POOL/DIR", Short: "Pause this site's replica of a directory", Args: takes(1, 1),
		RunE: c.requestDirectory(c.setPaused(true)),
	}
}

func newMirrorResume(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "resume POOL/DIR", Short: "Resume a paused replica", Args: takes(1, 1),
		RunE: c.requestDirectory(c.setPaused(false)),
	}
}

// setPaused returns a command function that pauses or resumes a replica.
func (c *cli) setPaused(paused bool) func(context.Context, *Client, events.DirectoryName) error {
	return func(ctx context.Context, s *Client, name events.DirectoryName) error {
		d, err := Call[api.Directory](ctx, s, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Paused: &paused})
		if err != nil {
			return err
		}
		return c.showDirmap(ctx, s, d)
	}
}
