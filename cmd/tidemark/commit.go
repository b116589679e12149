package main

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// commitOptions are the flags of `commit`.
type commitOptions struct {
	api.CommitRequest
	wait, pivot, keepOverlay bool
}

func newCommit(c *cli) *cobra.Command {
	var o commitOptions
	cmd := &cobra.Command{
		Use: "commit POOL/DIR/IMAGE", Short: "Merge layers of an image, or a clone into its parent", Args: takes(1, 1),
		Long: `Starts a job that merges layers while the image is in use. A layer has the name
of the snapshot that closed it.

With --top it merges the layers from --base to --top, and ends by itself. The
snapshot --top stays. Those from --base up to it go, which --delete agrees to.

With --active it merges a clone into its parent, which may have no writer. When
the job is ready both show the same, and it waits for 'tidemark job pivot' or
'tidemark job cancel'. What was written to the parent since the clone's snapshot
stays as a snapshot, which --yes agrees to.

An interrupt leaves the job running. While the command waits, --timeout limits
the time without a progress report, not the total time.`,
		RunE: c.action(func(ctx context.Context, args []string) error { return o.run(ctx, c, args[0]) }),
	}
	flags := cmd.Flags()
	flags.StringVar(&o.Top, "top", "", "the highest `layer` to merge (default: the active one)")
	flags.StringVar(&o.Base, "base", "", "the `layer` to merge into (default: the lowest one, or a clone's parent)")
	flags.BoolVar(&o.Shallow, "shallow", false, "merge into the layer just below the top")
	flags.BoolVar(&o.Active, "active", false, "merge the active layer: the job waits for a decision when it is ready")
	flags.BoolVar(&o.Delete, "delete", false, "let the snapshots between the merged layers go; includes --yes")
	flags.BoolVar(&o.Agreed, "yes", false, "agree that what was written to the parent stays only as a snapshot")
	flags.BoolVar(&o.wait, "wait", false, "wait until the job is ready or has ended")
	flags.BoolVar(&o.pivot, "pivot", false, "--active --wait, and pivot when it is ready")
	flags.BoolVar(&o.keepOverlay, "keep-overlay", false, "--active --wait, and cancel when it is ready: the clone goes on")
	pacingFlags(flags, &o.Pacing)
	return cmd
}

// check rejects contradictory flags. The host checks everything that depends on the image.
func (o commitOptions) check() error {
	switch {
	case o.pivot && o.keepOverlay:
		return fault.New(fault.Usage, "--pivot and --keep-overlay exclude each other: they are two ways to end the job")
	case o.Shallow && o.Base != "":
		return fault.New(fault.Usage, "--shallow and --base exclude each other: both say which layer is merged into")
	}
	return nil
}

func (o commitOptions) run(ctx context.Context, c *cli, image string) error {
	name, err := ParseImage(image)
	if err != nil {
		return err
	}
	if err := o.check(); err != nil {
		return err
	}
	decides := o.pivot || o.keepOverlay
	o.Image, o.Active = name.Image, o.Active || decides
	s := c.client()
	defer s.Close()
	d, job, err := startJob(ctx, c, s, name.DirectoryName, api.ImageCommit, o.CommitRequest)
	if err == nil && (o.wait || decides) {
		job, err = awaitSuccess(ctx, c, s, d, job)
	}
	if err == nil && decides {
		verb := events.JobCancel
		if o.pivot {
			verb = events.JobPivot
		}
		job, err = endJob(ctx, c, s, d, job, api.JobVerbRequest{Verb: verb})
	}
	if err != nil {
		return err
	}
	return showJob(c, job)
}

// startJob sends the request that starts a job to the host of a directory.
func startJob(ctx context.Context, c *cli, s *Client, name events.DirectoryName, request string, body any) (api.Directory, api.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(ctx, name)
	if err != nil {
		return d, api.Job{}, err
	}
	job, err := CallHostRetry[api.Job](ctx, s, d, request, body)
	return d, job, err
}

// pacingFlags defines the flags for a new job's bandwidth and error policy.
func pacingFlags(flags *pflag.FlagSet, p *api.Pacing) {
	flags.Var((*Rate)(&p.Bandwidth), "bandwidth", "bytes per second that the job may copy, like 10MiB; 0: no bound")
	flags.Var((*ErrorPolicy)(&p.OnError), "on-error", "when a read or a write fails: report (fail; the default), stop (pause), or retry")
}

// ErrorPolicy is a flag for how a job handles an error.
type ErrorPolicy events.ErrorPolicy

// Set implements pflag.Value.
func (p *ErrorPolicy) Set(text string) error {
	if !slices.Contains(events.ErrorPolicies(), events.ErrorPolicy(text)) {
		return errors.New("it is report, stop or retry")
	}
	*p = ErrorPolicy(text)
	return nil
}

// String implements pflag.Value.
func (p *ErrorPolicy) String() string { return string(*p) }

// Type implements pflag.Value.
func (p *ErrorPolicy) Type() string { return "policy" }
