package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

func newClone(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "clone POOL/DIR/IMAGE@SNAPSHOT NEWIMAGE", Short: "Create an image from a snapshot, or a directory from a moment", Args: takes(2, 2),
		Long: `Creates an image with the size and content of a snapshot.

In the same directory (give NEWIMAGE as a name alone, or in full) it takes no space
until it is written. The snapshot must be protected, and stays protected while it has
clones; 'tidemark flatten' detaches a clone.

In another directory (POOL/OTHER/NAME) it is an independent image, and the snapshot
need not be protected. A directory that does not exist is created: it shares the
snapshot's blocks, and is ready at once. Into an existing directory a job copies them.
The command then prints the job, or with --wait the image, which gets its name only
when it is whole.

'tidemark clone POOL/DIR --at MOMENT POOL/NEWDIR' creates a directory with all images
as they were at one moment, and returns when it takes writes. The new directory shares
unchanged blocks with the original, and is a directory like any other. The clone of a
replica is a drill, for trying out a fail-over while replication goes on. Peers that
follow the whole pool leave a drill out, and 'tidemark dir remove' deletes it with its
images.

` + momentHelp,
	}
	at := atFlag(cmd, "clone a whole directory as of this moment")
	elsewhere := cloneElsewhereFlags(cmd.Flags())
	ofImage := c.request(func(ctx context.Context, s *admin.Client, args []string) error {
		return cloneImage(ctx, c, s, args[0], args[1])
	})
	ofDirectory := c.action(func(ctx context.Context, args []string) error {
		return cloneDirectory(ctx, c, args[0], args[1], at.PointInTime)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if at.String() != "" {
			return ofDirectory(cmd, args)
		}
		if from, to, ok := inTwoDirectories(args[0], args[1]); ok {
			ofSnapshotElsewhere := c.action(func(ctx context.Context, _ []string) error { return elsewhere.run(ctx, c, from, to) })
			return ofSnapshotElsewhere(cmd, args)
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

// cloneImage creates the image newName from a snapshot, in the snapshot's own directory, and prints the new image.
func cloneImage(ctx context.Context, c *cli, s *admin.Client, snapshot, newName string) error {
	name, err := admin.ParseSnapshot(snapshot)
	if err != nil {
		return err
	}
	clone, err := admin.ParseSibling(name.DirectoryName, newName)
	if err != nil {
		return err
	}
	image, err := api.ImageClone.Call(ctx, s.HostOf(name.DirectoryName),
		api.ImageCloneRequest{Image: name.Image, Snapshot: name.Snapshot, NewName: clone})
	if err != nil {
		return s.ExplainDirectorySnapshot(ctx, name, err)
	}
	return c.Show(image, func(t *term.Table) { imageRows(t, image) })
}

// cloneDirectory creates the directory to, with the content that the directory from had at the given point in time. It
// waits until the new directory accepts writes, and prints it. If the build fails, it removes the new directory again.
func cloneDirectory(ctx context.Context, c *cli, from, to string, at api.PointInTime) error {
	if strings.Contains(from, "@") {
		return fault.New(fault.Usage, "%q names a snapshot, and --at is for a directory: leave out one of the two", from)
	}
	source, err := admin.ParseDirectory(from)
	if err != nil {
		return err
	}
	name, err := admin.ParseDirectory(to)
	if err != nil {
		return err
	}

	s := c.client()
	defer s.Close()
	d, err := createClone(ctx, c, s, source, name, at)
	if err != nil {
		return err
	}
	if d, err = awaitClone(ctx, c, s, d); err != nil {
		return prose.Errorf("%w; %s is still being built: `%s` gives it up", err, name, hints.Command("dir", "remove", name.String()))
	}
	if d.State != overview.Mapped {
		return abandonClone(ctx, c, s, d)
	}

	// A vault retains only some points in time, so the clone may lack changes from before the requested time. Clearing
	// the time keeps the message from calling the chosen point the last change before that time.
	if d.ClonedFrom.Vault != 0 {
		at.Time = 0
	}
	chosen := api.ResolvedPoint{Time: d.ClonedFrom.Time, Position: d.ClonedFrom.Position}
	c.Infof("%s is %s as of %s", name, source, chosenText(chosen, at))
	return c.Show(d, func(t *term.Table) { directoryRows(t, d) })
}

// createClone asks the policy service to create the directory name as a clone of source at the given point in time. It
// looks that point up in the history of source, or in a vault that retains the past of source. It returns the new
// directory without waiting until the directory is built.
func createClone(
	ctx context.Context, c *cli, s *admin.Client, source, name events.DirectoryName, at api.PointInTime,
) (api.Directory, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(ctx, source)
	if err != nil {
		return d, err
	}

	// If source is a replica, it may not have received all changes up to the requested time yet.
	notReceived := s.AwaitReceived(ctx, d, at.Time, c.timeout/4)
	found, vault, err := findMoment(ctx, c, s, d, at)
	if err != nil {
		return d, err
	}
	fromHistory := vault.Number == 0
	// A vault's point need not be the last change before the time. It has the time of its data instead.
	if notReceived != nil && fromHistory {
		return d, notReceived
	}

	// The host of source can answer before policy has recorded the node that it runs at. Wait for that record.
	for d.Node == "" && fromHistory && wait.Sleep(ctx, admin.RetryDelay) {
		if d, err = s.Resolve(ctx, source); err != nil {
			return d, err
		}
	}

	for { // retry while the files of an earlier clone of that name are being deleted
		_, resolveErr := s.Resolve(ctx, name)
		clone, err := api.DirectoryClone.Call(ctx, s, api.Clone{DirectoryName: name, Source: d.ID, At: found, Vault: vault})
		mayBeLeftover := fault.CodeOf(err) == fault.Busy && fault.CodeOf(resolveErr) != fault.NotFound
		if !mayBeLeftover || !wait.Sleep(ctx, admin.RetryDelay) {
			return clone, err
		}
	}
}

// awaitClone polls the new directory d until the clone is built or an attempt to build it has failed, and returns the
// directory's latest record. If the clone is removed meanwhile, the returned directory has no ID. --timeout bounds the
// time during which no node works on the clone, and not the total time.
func awaitClone(ctx context.Context, c *cli, s *admin.Client, d api.Directory) (api.Directory, error) {
	bar := c.Progress()
	defer bar.End()
	lastProgress := time.Now()
	for d.State != overview.Mapped && d.Error == "" {
		if bar.Stage() == "" {
			bar.Begin("building " + d.Name)
		}
		if !wait.Sleep(ctx, admin.RetryDelay) {
			return d, errors.New("interrupted")
		}
		reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
		latest, err := s.Resolve(reqCtx, events.DirectoryName{Pool: d.Pool, Path: d.Path})
		cancel()

		replaced := err == nil && latest.ID != d.ID
		switch {
		case fault.CodeOf(err) == fault.NotFound || replaced:
			return api.Directory{Name: d.Name}, nil
		case err == nil && latest.State == overview.Stalled:
			err = fault.New(fault.Timeout, "%s", latest.Reason)
		case err == nil:
			d = latest
			lastProgress = time.Now()
		}
		if err != nil && time.Since(lastProgress) >= c.timeout {
			return d, err
		}
	}
	return d, nil
}

// abandonClone removes the directory d, a clone that could not be built, and returns an error that says why the build
// failed. If d has no ID, the clone has been removed already.
func abandonClone(ctx context.Context, c *cli, s *admin.Client, d api.Directory) error {
	if d.ID == "" {
		return fmt.Errorf("%s was removed while it was built", d.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	why := prose.Errorf("%s cannot be built: %s", d.Name, d.ShortError())
	removal := api.Removal{Pool: d.Pool, Path: d.Path, Force: true}
	if err := api.DirectoryRemove.Do(ctx, s, removal); err != nil {
		return fmt.Errorf("%w; nor is it removed again: %w", why, err)
	}
	return why
}

func newFlatten(c *cli) *cobra.Command {
	var pacing api.Pacing
	var async bool
	cmd := &cobra.Command{
		Use: "flatten POOL/DIR/IMAGE", Short: "Make a clone independent of its snapshot", Args: takes(1, 1),
		Long: `Makes a clone independent of its snapshot and waits until that is done.
It is a job: see 'tidemark job'.
--timeout limits the time without a progress report, not the total time.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := admin.ParseImage(args[0])
			if err != nil {
				return err
			}
			if async || pacing != (api.Pacing{}) {
				return runFlattenJob(ctx, c, name, pacing, async)
			}
			host := c.withProgress(name.DirectoryName, "flattening "+name.String())
			image, err := api.ImageFlatten.Call(ctx, host, api.ImageRequest{Image: name.Image})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *term.Table) { imageRows(t, image) })
		}),
	}
	cmd.Flags().BoolVar(&async, "async", false, "start the job and print it, instead of waiting for the image")
	pacingFlags(cmd.Flags(), &pacing)
	return cmd
}

// runFlattenJob starts a flatten job. With async it prints the job; otherwise it waits for it and prints the image.
func runFlattenJob(ctx context.Context, c *cli, name events.ImageName, pacing api.Pacing, async bool) error {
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
	image, err := api.ImageInfo.Call(ctx, s.Host(d), api.ImageRequest{Image: name.Image})
	if err != nil {
		return err
	}
	return c.Show(image, func(t *term.Table) { imageRows(t, image) })
}

// commitOptions are the flags of `commit`.
type commitOptions struct {
	api.CommitRequest
	wait, pivot, keepOverlay bool
}

func newCommit(c *cli) *cobra.Command {
	var o commitOptions
	cmd := &cobra.Command{
		Use: "commit POOL/DIR/IMAGE", Short: "Merge layers of an image, or a clone into its parent", Args: takes(1, 1),
		Long: `Starts a job that merges layers while the image is in use. A layer holds what was
written between two snapshots, and has the name of the later one. The active layer
holds what was written since the last snapshot.

With --top it merges the layers from --base to --top, and ends by itself. The snapshot
--top stays. The snapshots before it, back to and including --base, are removed; give
--delete to agree to that.

With --active it merges a clone into its parent, which no client may have open for
writing. When the job is ready, both have the same content, and the job waits for
'tidemark job pivot' or 'tidemark job cancel'. If the parent has changed since the
clone's snapshot, the commit replaces those changes and keeps the parent's former
content as a snapshot; give --yes to agree to that.

An interrupt leaves the job running. While the command waits, --timeout limits
the time without a progress report, not the total time.`,
		RunE: c.action(func(ctx context.Context, args []string) error { return o.run(ctx, c, args[0]) }),
	}
	flags := cmd.Flags()
	flags.StringVar(&o.Top, "top", "", "the highest `layer` to merge (default: the active one)")
	flags.StringVar(&o.Base, "base", "", "the `layer` to merge into (default: the lowest one, or a clone's parent)")
	flags.BoolVar(&o.Shallow, "shallow", false, "merge into the layer just below the top")
	flags.BoolVar(&o.Active, "active", false, "merge the active layer: the job waits for a decision when it is ready")
	flags.BoolVar(&o.Delete, "delete", false, "agree to remove the snapshots between the merged layers; includes --yes")
	flags.BoolVar(&o.Agreed, "yes", false, "agree that what was written to the parent stays only as a snapshot")
	flags.BoolVar(&o.wait, "wait", false, "wait until the job is ready or has ended")
	flags.BoolVar(&o.pivot, "pivot", false, "like --active --wait, then 'job pivot': the clone replaces its parent")
	flags.BoolVar(&o.keepOverlay, "keep-overlay", false, "like --active --wait, then 'job cancel': both images stay")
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

// run starts the job of `commit`, which merges layers of an image or a clone into its parent, and prints the job. With
// --pivot or --keep-overlay, run waits until the clone and its parent have the same content, and then ends the job.
// After --pivot the clone replaces its parent, and after --keep-overlay both images stay.
func (o commitOptions) run(ctx context.Context, c *cli, image string) error {
	name, err := admin.ParseImage(image)
	if err != nil {
		return err
	}
	if err := o.check(); err != nil {
		return err
	}
	decides := o.pivot || o.keepOverlay
	o.Image = name.Image
	o.Active = o.Active || decides

	s := c.client()
	defer s.Close()
	d, job, err := startJob(ctx, c, s, name.DirectoryName, api.ImageCommit, o.CommitRequest)
	if err != nil {
		return err
	}
	if o.wait || decides {
		if job, err = awaitSuccess(ctx, c, s, d, job); err != nil {
			return err
		}
	}
	if decides {
		verb := events.JobCancel
		if o.pivot {
			verb = events.JobPivot
		}
		if job, err = endJob(ctx, c, s, d, job, api.JobVerbRequest{Verb: verb}); err != nil {
			return err
		}
	}
	return showJob(c, job)
}

// startJob sends the request that starts a job to the host of a directory.
func startJob[Body any](
	ctx context.Context, c *cli, s *admin.Client, name events.DirectoryName, request api.HostRequest[Body, api.Job], body Body,
) (api.Directory, api.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(ctx, name)
	if err != nil {
		return d, api.Job{}, err
	}
	job, err := request.Call(ctx, s.Host(d), body)
	return d, job, err
}

// pacingFlags defines the flags for a new job's bandwidth and error policy.
func pacingFlags(flags *pflag.FlagSet, p *api.Pacing) {
	flags.Var((*flagvalue.Rate)(&p.Bandwidth), "bandwidth", "bytes per second that the job may copy, like 10MiB; 0: no bound")
	flags.Var((*flagvalue.ErrorPolicy)(&p.OnError), "on-error", "when a read or a write fails: report (fail; the default), stop (pause), or retry")
}
