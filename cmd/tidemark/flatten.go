package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func newFlatten(c *cli) *cobra.Command {
	var pacing api.Pacing
	var async bool
	cmd := &cobra.Command{
		Use: "flatten POOL/DIR/IMAGE", Short: "Make a clone independent of its snapshot", Args: takes(1, 1),
		Long: `Makes a clone independent of its snapshot and waits until that is done.
It is a job: see 'tidemark job'.
--timeout limits the time without a progress report, not the total time.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := ParseImage(args[0])
			if err != nil {
				return err
			}
			if async || pacing != (api.Pacing{}) {
				return pull(ctx, c, name, pacing, async)
			}
			// Hosts of every release accept this request.
			image, err := longWork[api.Image](ctx, c, name.DirectoryName, "flattening "+name.String(), api.ImageFlatten, api.ImageRequest{Image: name.Image})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *Table) { imageRows(t, image) })
		}),
	}
	cmd.Flags().BoolVar(&async, "async", false, "start the job and print it, instead of waiting for the image")
	pacingFlags(cmd.Flags(), &pacing)
	return cmd
}

// pull starts a flatten job, and prints either it or, when it has completed, the image.
func pull(ctx context.Context, c *cli, name events.ImageName, pacing api.Pacing, async bool) error {
	s := c.client()
	defer s.Close()
	d, job, err := startJob(ctx, c, s, name.DirectoryName, api.ImagePull, api.PullRequest{Image: name.Image, Pacing: pacing})
	if err != nil {
		return err
	}
	if async {
		return showJob(c, job)
	}
	if _, err := awaitSuccess(ctx, c, s, d, job); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	image, err := CallHostRetry[api.Image](ctx, s, d, api.ImageInfo, api.ImageRequest{Image: name.Image})
	if err != nil {
		return err
	}
	return c.Show(image, func(t *Table) { imageRows(t, image) })
}
