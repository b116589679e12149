package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func newRestore(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "restore POOL/DIR --at MOMENT", Short: "Put a directory back to a moment of its past", Args: takes(1, 1),
		Long: `Puts all images of a directory back to one moment, and waits until that is done.
The directory takes no writes meanwhile. Replicas follow. Snapshots made since
stay, and what was undone can be reached as long as the history keeps it.
'tidemark clone --at' shows a moment without changing the directory.

The job goes on if this command is interrupted. --timeout limits the time
without a progress report, not the total time.

` + momentHelp,
	}
	at := atFlag(cmd, "the moment to go back to")
	var pacing api.Pacing
	cmd.Flags().Var((*Rate)(&pacing.Bandwidth), "bandwidth", "bytes per second that the job may copy, like 10MiB; 0: no bound")
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		name, err := ParseDirectory(args[0])
		if err != nil {
			return err
		}
		if at.String() == "" {
			return fault.New(fault.Usage, "restore needs --at: a time, TAG.ENTRY or a mark")
		}
		s := c.client()
		defer s.Close()
		d, job, err := startJob(ctx, c, s, name, api.PastRestore, api.RestoreRequest{At: at.Moment, Pacing: pacing})
		if err != nil {
			return err
		}
		c.Infof("restoring %s to %s", name, chosenText(restoreTarget(ctx, c, s, d, job), at.Moment))
		if job, err = followJob(ctx, c, s, d, job, events.JobIsConcluded); err != nil {
			return err
		}
		if job.Ending != events.JobCompleted {
			return fault.New(fault.Internal, "%s was %s", jobTitle(job), job.Ending)
		}
		return showJob(c, job)
	})
	return cmd
}

// restoreTarget returns the point in time that a restore returns to. The job is already running, so a failed lookup
// only omits the time.
func restoreTarget(ctx context.Context, c *cli, s *Client, d api.Directory, job api.Job) api.Reached {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	found, _ := CallHostRetry[api.Reached](ctx, s, d, api.PastFind, api.Moment{Position: job.Moment})
	return api.Reached{Time: found.Time, Position: job.Moment}
}
