package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/fill"
	"tidemark/internal/job"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// Restore starts a restore, and returns its job.
func (r *Runner) Restore(ctx context.Context, request api.BackupRestoreRequest) (api.Job, error) {
	return r.restore(ctx, request, false)
}

// restore starts the job of a restore. A resumable one writes only the images that earlier jobs have not finished.
func (r *Runner) restore(ctx context.Context, request api.BackupRestoreRequest, resumable bool) (api.Job, error) {
	if !repo.IsID(request.ID) {
		return api.Job{}, fault.New(fault.NotFound, "there is no backup %.60q", request.ID)
	}
	described := api.Job{
		ID: repo.NewID(r.cfg.Directory.String(), time.Now()), Type: events.JobBackupRestore,
		Backup: &api.Backup{ID: request.ID, Repo: request.Repo, Resumable: resumable}, Bandwidth: request.Bandwidth,
	}
	j, err := r.start(described, nil, func(ctx context.Context, o *opening, j *task) error {
		if o.Primary == nil {
			return fault.New(fault.NotPrimary, "directory %s is not primary at this site: restore into a new directory", r.cfg.Directory)
		}
		defer j.repository.pin(request.ID)()
		// The caller's reply (see awaitBegin) waits for j.prepared, so the backup is pinned by the time of the reply.
		close(j.prepared)

		opened, err := j.repository.open(ctx)
		if err != nil {
			return j.repository.explain(err)
		}
		b, err := get(ctx, opened, request.ID, request.Salvage)
		if err != nil {
			return j.repository.explain(err)
		}
		// A moment of a continuous backup needs its base, so schedules must not remove that either.
		defer j.repository.pin(b.Continuous.Base)()
		found := j.repository.describe(b, repo.Complete)
		found.Resumable = resumable
		j.setBackup(found)

		work := restoration{
			Primary: o.Primary, store: o.Store, from: opened, id: b.ID, meter: j.Meter, resumable: resumable,
			salvage: request.Salvage, lost: losses{log: r.cfg.Log.With("backup", b.ID), skipped: b.Skipped},
		}
		if err := work.plan(ctx, b, request.Image); err != nil {
			return err
		}
		// The reply also waits for j.begun, but at most for beginTimeout. So it can show an error in opening the repository
		// or in planning, and yet a slow repository does not delay it for long.
		close(j.begun)

		if resumable {
			// Only a few resumable restores run at a time, because they share the bandwidth.
			if err := j.repository.resuming.Acquire(ctx, 1); err != nil {
				return err
			}
			defer j.repository.resuming.Release(1)
			// A user may have changed the directory during the wait.
			if err := work.findRemainder(ctx, b); err != nil {
				return err
			}
		}

		knownDamaged := j.repository.causes()[b.ID] != ""
		err = r.runRestoration(ctx, o, &work)
		if repo.IsLost(err) {
			return r.reportLoss(ctx, j, &work, knownDamaged, err)
		}
		return err
	})
	if err != nil {
		return api.Job{}, err
	}
	return j.awaitBegin(ctx), nil
}

// runRestoration creates and fills the images of a restore. It first removes the drafts (images with temporary names)
// that an interrupted restore has left. If a salvage has completed but could not read everything, the error describes
// the losses.
func (r *Runner) runRestoration(ctx context.Context, o *opening, work *restoration) error {
	for _, draft := range work.obsolete {
		if err := work.Filler.Remove(ctx, draft); err != nil {
			return err
		}
	}
	images := lists.Map(work.images, work.describe)
	if work.resumable {
		images = lists.Map(images, work.withReceipt)
	}
	failure, err := work.Filler.Run(ctx, o.ctx, images...)
	switch {
	case err == nil:
		return work.lost.err()
	case failure.Stage != fill.Building && !work.resumable:
		err = fmt.Errorf("%w; some images keep their temporary names: restore into a new directory", err)
	case failure.Cleanup != nil:
		r.cfg.Log.Warn("the images of a failed restore were not removed", "error", failure.Cleanup)
	}
	return fmt.Errorf("image %s: %w", failure.Name, err)
}

// restoration is the work of a restore.
type restoration struct {
	*Primary
	store *store.Store
	from  *repo.Repository
	id    string
	meter *job.Meter
	remainder

	resumable, salvage bool
	lost               losses
}

// temporaryName returns the name that an image of a backup has until all are whole.
func temporaryName(id string, image repo.Image) string {
	return events.DeriveName(image.Names[0], repo.DraftSuffix(id))
}

// plan selects the images of b to restore, and checks that the directory can take them. The last parameter is the name
// of a single image to restore, or is empty for all images. plan also lists, for removal, the drafts (images with
// temporary names) that an earlier attempt may have left.
func (r *restoration) plan(ctx context.Context, b repo.Backup, only string) error {
	if r.resumable {
		return r.planRemainder(ctx, b)
	}
	r.images = b.Images
	if only != "" {
		i := slices.IndexFunc(b.Images, func(image repo.Image) bool { return slices.Contains(image.Names, only) })
		if i < 0 {
			return fault.New(fault.NotFound, "backup %s has no image %.300q", r.id, only)
		}
		r.images = b.Images[i : i+1]
	}
	if err := r.Settled(ctx); err != nil {
		return err
	}
	finalNames := map[string]bool{}
	for _, image := range r.images {
		r.obsolete = append(r.obsolete, temporaryName(r.id, image))
		for _, name := range image.Names {
			finalNames[name] = true
		}
		r.meter.Expect(image.Bytes)
	}

	// A whole restore needs a directory without other images. The restore of one image needs only that image's names.
	isFinal := func(name string) bool { return finalNames[name] }
	for _, present := range r.store.Images() {
		// The draft of an earlier attempt is no obstacle, because it will be removed. That does not hold for a draft with
		// further names: removing its temporary name would not delete it.
		if slices.Contains(r.obsolete, present.Name) && len(present.Names) == 1 {
			continue
		}
		if only == "" || slices.ContainsFunc(present.Names, isFinal) {
			return fault.New(fault.Exists, "the directory has an image %s already: restore into a new directory",
				strings.Join(present.Names, " or "))
		}
	}
	return nil
}

// describe returns how to make an image of the backup.
func (r *restoration) describe(image repo.Image) fill.Image {
	ofLaterRelease := func(feature string) bool { return !slices.Contains(events.Features(), feature) }
	// counted is the progress that the previous call of Write has added to the meter.
	var counted uint64
	return fill.Image{
		Names: image.Names, Size: image.Size, ObjectSize: image.ObjectSize, Metadata: image.Metadata,
		Features:  slices.DeleteFunc(slices.Clone(image.Features), ofLaterRelease),
		Temporary: func(string) string { return temporaryName(r.id, image) },
		// A salvage must not be repeated, because it would list its losses twice.
		Repeatable: !r.salvage,
		Write: func(ctx context.Context, to nbd.Device) error {
			// A repeated write takes back the progress of the failed attempt.
			if done, left := r.meter.Progress(); counted > 0 {
				r.meter.Reset(done-counted, left+counted)
			}
			before, _ := r.meter.Progress()
			defer func() {
				after, _ := r.meter.Progress()
				counted = after - before
			}()

			write := func(ctx context.Context, p []byte, offset uint64) error { return fill.WriteSparse(ctx, to, p, offset) }
			return r.read(ctx, image, write)
		},
	}
}
