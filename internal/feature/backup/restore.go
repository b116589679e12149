package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/fill"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// Restore starts a restore, and returns its job.
func (r *Runner) Restore(ctx context.Context, request api.BackupRestoreRequest) (api.Job, error) {
	if !repo.IsID(request.ID) {
		return api.Job{}, fault.New(fault.NotFound, "there is no backup %.60q", request.ID)
	}
	described := api.Job{
		ID: repo.NewID(r.cfg.Directory.String(), time.Now()), Type: events.JobBackupRestore, Backup: &api.Backup{ID: request.ID, Repo: request.Repo},
	}
	j, err := r.start(described, &meter{bandwidth: request.Bandwidth}, func(ctx context.Context, o *opening, j *job) error {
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
		r.setBackup(j, j.repository.describe(b, repo.Complete))
		work := restoration{Primary: o.Primary, store: o.Store, from: opened, id: b.ID, meter: j.meter}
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
	return r.awaitBegin(ctx, j), nil
}

// runRestoration builds and names the images, or removes them.
func (r *Runner) runRestoration(ctx context.Context, o *opening, work *restoration) error {
	err := work.build(ctx)
	if err == nil {
		return cmp.Or(work.nameAll(o.ctx), work.lost.err()) // a cancel must not leave some of the images
	}
	if o.ctx.Err() == nil {
		if err := work.removeTemporary(o.ctx); err != nil {
			r.cfg.Log.Warn("the images of a failed restore were not removed", "error", err)
		}
	}
	return err
}

// restoration is the work of a restore.
type restoration struct {
	*Primary
	store  *store.Store
	from   *repo.Repository
	id     string
	meter  *meter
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

func (r *restoration) removeTemporary(ctx context.Context) error {
	for _, image := range r.images {
		if err := r.removeSnapshots(ctx, image); err != nil {
			return err
		}
		if err := r.Images.Remove(ctx, api.ImageRequest{Image: r.temporaryName(image)}); err != nil && fault.CodeOf(err) != fault.NotFound {
			return err
		}
	}
	return nil
}

// removeSnapshots removes the snapshots of an image that has its temporary name, such as those of a schedule. They may
// have only a part of its content, and would prevent its removal.
func (r *restoration) removeSnapshots(ctx context.Context, image repo.Image) error {
	if err := r.Settled(ctx); err != nil {
		return err
	}
	name := r.temporaryName(image)
	present, ok := r.store.Lookup(name)
	if !ok {
		return nil
	}
	for _, s := range present.Snapshots() {
		if err := r.Snapshots.Remove(ctx, api.SnapRequest{Image: name, Snapshot: s.Name}); err != nil && fault.CodeOf(err) != fault.NotFound {
			return err
		}
	}
	return nil
}

// build makes the images under their temporary names.
func (r *restoration) build(ctx context.Context) error {
	if err := r.removeTemporary(ctx); err != nil {
		return err
	}
	if err := r.eachImage(ctx, r.create); err != nil {
		return err
	}
	if err := r.eachImage(ctx, r.fill); err != nil {
		return err
	}
	return r.eachImage(ctx, r.enableFeatures)
}

// nameAll gives the images their names. Until its last step the directory has an image with a temporary name, and so
// does not look whole. That is why a failure here must remove nothing.
func (r *restoration) nameAll(ctx context.Context) error {
	err := r.eachImage(ctx, r.removeSnapshots)
	if err == nil {
		err = r.eachImage(ctx, r.name)
	}
	if err != nil {
		return fmt.Errorf("%w; some images keep their temporary names: restore into a new directory", err)
	}
	return nil
}

func (r *restoration) eachImage(ctx context.Context, step func(context.Context, repo.Image) error) error {
	for _, image := range r.images {
		if err := step(ctx, image); err != nil {
			return fmt.Errorf("image %s: %w", image.Names[0], err)
		}
	}
	return nil
}

func (r *restoration) create(ctx context.Context, image repo.Image) error {
	name := r.temporaryName(image)
	if err := r.Images.Create(ctx, api.ImageCreateRequest{Image: name, Size: image.Size, ObjectSize: image.ObjectSize}); err != nil {
		return err
	}
	for key, value := range image.Metadata {
		if err := r.Images.SetMetadata(ctx, api.MetadataRequest{Image: name, Key: key, Value: value}); err != nil {
			return err
		}
	}
	return nil
}

func (r *restoration) fill(ctx context.Context, image repo.Image) error {
	if err := r.Settled(ctx); err != nil {
		return err
	}
	device, err := r.Open(ctx, r.temporaryName(image))
	if err != nil {
		return err
	}
	err = r.read(ctx, image, func(ctx context.Context, p []byte, offset uint64) error {
		return fill.WriteSparse(ctx, device, p, offset)
	})
	if closeErr := device.Close(ctx); err == nil {
		return closeErr
	}
	return err
}

func (r *restoration) name(ctx context.Context, image repo.Image) error {
	name := r.temporaryName(image)
	for _, other := range image.Names[1:] {
		if err := r.Images.Link(ctx, api.ImageNameRequest{Image: name, NewName: other}); err != nil {
			return err
		}
	}
	return r.Images.Rename(ctx, api.ImageNameRequest{Image: name, NewName: image.Names[0]})
}

func (r *restoration) enableFeatures(ctx context.Context, image repo.Image) error {
	name := r.temporaryName(image)
	for _, feature := range image.Features {
		if !slices.Contains(events.Features(), feature) { // of a later release
			continue
		}
		if err := r.Images.ChangeFeature(ctx, api.ImageFeatureRequest{Image: name, Feature: feature, Enabled: true}, func(rpc.Progress) {}); err != nil {
			return err
		}
	}
	return nil
}
