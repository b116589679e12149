package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/fill"
	"tidemark/internal/job"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// Restore starts a restore, and returns its job.
func (r *Runner) Restore(ctx context.Context, request api.BackupRestoreRequest) (api.Job, error) {
	if !repo.IsID(request.ID) {
		return api.Job{}, fault.New(fault.NotFound, "there is no backup %.60q", request.ID)
	}
	described := api.Job{
		ID: repo.NewID(r.cfg.Directory.String(), time.Now()), Type: events.JobBackupRestore, Backup: &api.Backup{ID: request.ID, Repo: request.Repo},
		Bandwidth: request.Bandwidth,
	}
	j, err := r.start(described, nil, func(ctx context.Context, o *opening, j *task) error {
		if o.Primary == nil {
			return fault.New(fault.NotPrimary, "directory %s is not primary at this site: restore into a new directory", r.cfg.Directory)
		}
		defer j.repository.pin(request.ID)()
		close(j.prepared)
		opened, err := j.repository.open(ctx)
		if err != nil {
			return j.repository.explain(err)
		}
		b, err := opened.Get(ctx, request.ID)
		if err != nil {
			return j.repository.explain(err)
		}
		j.setBackup(j.repository.describe(b, repo.Complete))
		work := restoration{Primary: o.Primary, store: o.Store, from: opened, id: b.ID, meter: j.Meter}
		work.salvage, work.lost.log = request.Salvage, r.cfg.Log.With("backup", b.ID)
		if err := work.plan(ctx, b.Images, request.Image); err != nil {
			return err
		}
		close(j.begun)
		known := j.repository.causes()[b.ID] != ""
		if err = r.runRestoration(ctx, o, &work); repo.IsLost(err) {
			return r.reportLoss(ctx, j, &work, known, err)
		}
		return err
	})
	if err != nil {
		return api.Job{}, err
	}
	return j.awaitBegin(ctx), nil
}

// runRestoration makes the images, in place of those that an interrupted restore of the backup has left.
func (r *Runner) runRestoration(ctx context.Context, o *opening, work *restoration) error {
	var images []fill.Image
	for _, image := range work.images {
		if err := work.Filler.Remove(ctx, work.temporaryName(image)); err != nil {
			return err
		}
		images = append(images, work.describe(image))
	}
	failure, err := work.Filler.Run(ctx, o.ctx, images...)
	switch {
	case err == nil:
		return work.lost.err()
	case failure.Stage != fill.Building:
		err = fmt.Errorf("%w; some images keep their temporary names: restore into a new directory", err)
	case failure.Cleanup != nil:
		r.cfg.Log.Warn("the images of a failed restore were not removed", "error", failure.Cleanup)
	}
	return fmt.Errorf("image %s: %w", failure.Name, err)
}

// restoration is the work of a restore.
type restoration struct {
	*Primary
	store  *store.Store
	from   *repo.Repository
	id     string
	meter  *job.Meter
	images []repo.Image

	salvage bool
	lost    losses
}

// temporaryName returns the name that an image has until all are whole. The end of the backup's ID tells it from any
// image of a user.
func (r *restoration) temporaryName(image repo.Image) string {
	return events.DeriveName(image.Names[0], ".restoring-"+r.id[len(r.id)-8:])
}

// plan selects all images, or the one that has a name, and checks that the directory can take them.
func (r *restoration) plan(ctx context.Context, images []repo.Image, only string) error {
	r.images = images
	if only != "" {
		i := slices.IndexFunc(images, func(image repo.Image) bool { return slices.Contains(image.Names, only) })
		if i < 0 {
			return fault.New(fault.NotFound, "backup %s has no image %.300q", r.id, only)
		}
		r.images = images[i : i+1]
	}
	if err := r.Settled(ctx); err != nil {
		return err
	}
	temporary, final := map[string]bool{}, map[string]bool{}
	for _, image := range r.images {
		temporary[r.temporaryName(image)] = true
		for _, name := range image.Names {
			final[name] = true
		}
		r.meter.Expect(image.Bytes)
	}
	for _, present := range r.store.Images() {
		replaced := temporary[present.Name] && len(present.Names) == 1 // with more names it would outlast its removal
		if !replaced && (only == "" || slices.ContainsFunc(present.Names, func(name string) bool { return final[name] })) {
			return fault.New(fault.Exists, "the directory has an image %s already: restore into a new directory", strings.Join(present.Names, " or "))
		}
	}
	return nil
}

// describe returns how to make an image of the backup.
func (r *restoration) describe(image repo.Image) fill.Image {
	ofLaterRelease := func(feature string) bool { return !slices.Contains(events.Features(), feature) }
	return fill.Image{
		Names: image.Names, Size: image.Size, ObjectSize: image.ObjectSize, Metadata: image.Metadata,
		Features:  slices.DeleteFunc(slices.Clone(image.Features), ofLaterRelease),
		Temporary: func(string) string { return r.temporaryName(image) },
		Write: func(ctx context.Context, to nbd.Device) error {
			return r.read(ctx, image, func(ctx context.Context, p []byte, offset uint64) error { return fill.WriteSparse(ctx, to, p, offset) })
		},
	}
}
