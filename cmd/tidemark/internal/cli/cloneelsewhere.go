package cli

import (
	"context"
	"fmt"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// cloneElsewhere is `clone` of a snapshot into another directory.
type cloneElsewhere struct {
	wait      bool
	bandwidth uint64
}

func cloneElsewhereFlags(flags *pflag.FlagSet) *cloneElsewhere {
	o := new(cloneElsewhere)
	flags.BoolVar(&o.wait, "wait", false, "if a job copies the snapshot, wait for it and print the image")
	flags.Var((*flagvalue.Rate)(&o.bandwidth), "bandwidth", "bytes per second that such a job may copy, like 10MiB; 0: no bound")
	return o
}

// inTwoDirectories parses a snapshot and an image. It reports false unless both are full names, in different directories.
func inTwoDirectories(snapshot, image string) (from, to events.ImageName, ok bool) {
	from, fromErr := admin.ParseSnapshot(snapshot)
	to, toErr := admin.ParseImage(image)
	return from, to, fromErr == nil && toErr == nil && from.DirectoryName != to.DirectoryName
}

// run clones a snapshot (from) into a new image (to) in another directory, and prints the new image. If the target
// directory exists, a job copies the data, and without --wait run prints that job instead of waiting for the image. If
// the target directory is new, run waits until it is built.
func (o *cloneElsewhere) run(ctx context.Context, c *cli, from, to events.ImageName) error {
	s := c.client()
	defer s.Close()
	cloned, err := requestClone(ctx, c, s, api.CloneImageRequest{From: from, To: to, Bandwidth: o.bandwidth})
	switch {
	case err != nil:
		return err
	case cloned.Job != nil && !o.wait:
		c.Infof("%s has its name when the job has completed: `%s` waits for that", to, hints.Command("job", "wait", to.String()))
		return showJob(c, *cloned.Job)
	case cloned.Image == nil:
		image, err := awaitClonedImage(ctx, c, s, cloned, to)
		if err != nil {
			return err
		}
		cloned.Image = &image
	}
	return c.Show(*cloned.Image, func(t *term.Table) { imageRows(t, *cloned.Image) })
}

// requestClone asks the policy service to clone a snapshot into another directory. It repeats the request, for up to
// --timeout, while one of the directories is not ready.
func requestClone(ctx context.Context, c *cli, s *admin.Client, r api.CloneImageRequest) (api.ClonedImage, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	resolveAndSend := api.TargetFunc(func(ctx context.Context, call api.Call) error {
		if _, err := s.Resolve(ctx, r.From.DirectoryName); err != nil {
			return err
		}
		return s.Send(ctx, call)
	})
	cloned, err := api.CloneImage.Call(ctx, s.Retry().To(resolveAndSend), r)
	if err != nil {
		return cloned, s.ExplainDirectorySnapshot(ctx, r.From, err)
	}
	return cloned, nil
}

// awaitClonedImage waits until an image that is being cloned from another directory exists, and returns the image.
// cloned is the reply to the request for the clone. If the reply has a job, that job copies the image into an existing
// directory. Otherwise a new directory is being built with the image in it.
func awaitClonedImage(
	ctx context.Context, c *cli, s *admin.Client, cloned api.ClonedImage, name events.ImageName,
) (image api.Image, err error) {
	d := cloned.Directory
	if cloned.Job != nil {
		_, err = awaitSuccess(ctx, c, s, d, *cloned.Job)
		// If the host has forgotten the job, the image shows how the job has ended.
		forgotten := fault.CodeOf(err) == fault.NotFound && isForgotten(ctx, c, s, d, *cloned.Job)
		if err != nil && !forgotten {
			return image, err
		}
	} else {
		if d, err = awaitClone(ctx, c, s, d); err != nil {
			return image, prose.Errorf("%w; %s is still being built: `%s` gives it up", err, d.Name, hints.Command("dir", "remove", d.Name))
		}
		if d.State != overview.Mapped {
			return image, abandonClone(ctx, c, s, d)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	image, err = api.ImageInfo.Call(ctx, s.Host(d), api.ImageRequest{Image: name.Image})
	if fault.CodeOf(err) == fault.NotFound && cloned.Job != nil {
		err = fmt.Errorf("%s has made no image, and is no longer listed, as after a take-over of %s; start it again", jobTitle(*cloned.Job), d.Name)
	}
	return image, err
}

// isForgotten reports whether the host of a directory does not know a job, as after a take-over.
func isForgotten(ctx context.Context, c *cli, s *admin.Client, d api.Directory, job api.Job) bool {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	err := api.JobInfo.Do(ctx, s.Host(d), api.JobRequest{ID: job.ID})
	return fault.CodeOf(err) == fault.NotFound
}
