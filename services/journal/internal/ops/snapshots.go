package ops

import (
	"cmp"
	"context"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// FindSnapshot returns the named snapshot, or an error with the code [fault.NotFound].
func FindSnapshot(image *store.Image, name string) (*store.Snapshot, error) {
	snapshot, ok := image.Snapshot(name)
	if !ok {
		return nil, fault.New(fault.NotFound, "image %q has no snapshot %q", image.Name(), name)
	}
	return snapshot, nil
}

// checkSnapshotNotConfusable refuses a new name that is the UUID of one of the image's snapshots, or differs from
// another's name only in Unicode normalisation. The store refuses exact duplicates. except is the snapshot being
// renamed, or zero.
func checkSnapshotNotConfusable(image *store.Image, name string, except events.SnapshotID) error {
	if s, ok := image.Snapshot(name); ok && s.UUID() == name {
		return fault.New(fault.Exists, "%s is the UUID of snapshot %q", name, s.Name())
	}
	otherNames := func(yield func(string) bool) {
		for _, s := range image.Snapshots() {
			if s.ID != except && !yield(s.Name) {
				return
			}
		}
	}
	return confusable.Check(name, otherNames)
}

// Snapshots turns the requests that change snapshots into operations.
type Snapshots struct {
	store   *store.Store
	catalog host.Catalog
	runner  *Runner
	checks  *Checks
	local   LocalImages
}

// NewSnapshots returns the snapshot operations of a runner's copy. catalog describes the snapshots that it creates.
func NewSnapshots(r *Runner, catalog host.Catalog, checks *Checks, local LocalImages) *Snapshots {
	return &Snapshots{store: r.copy.Store, catalog: catalog, runner: r, checks: checks, local: local}
}

// Create takes a snapshot of an image, or of all images at one position. It returns when the snapshot is safe. The
// store shows it once it is applied; see [Runner.AwaitSettled].
func (o *Snapshots) Create(ctx context.Context, r api.SnapRequest) ([]api.Snapshot, error) {
	made, _, err := o.Take(ctx, r)
	return made, err
}

// Take takes a snapshot of the image r.Image, or of all images at one position if that name is empty. It returns when
// the snapshot is durable, with a description for each image and the event that was journaled.
func (o *Snapshots) Take(ctx context.Context, r api.SnapRequest) ([]api.Snapshot, events.SnapshotsCreated, error) {
	if err := CheckName(r.Snapshot); err != nil {
		return nil, events.SnapshotsCreated{}, err
	}

	var made []api.Snapshot
	intend := func() (events.Event, error) {
		intent, images, err := o.CreationIntent(r.Image, r.Snapshot)
		for i, image := range images {
			info := store.SnapshotInfo{ID: intent.First + events.SnapshotID(i), Name: intent.Name, Size: image.Size(), Group: intent.Group}
			made = append(made, o.catalog.DescribeSnapshot(image.Name(), info))
		}
		return intent, err
	}
	out, err := o.runner.Run(ctx, Operation{Isolation: Ordered, Recalls: ImageNamed(o.store, r.Image), Intend: intend})
	if err != nil {
		return nil, events.SnapshotsCreated{}, err
	}

	// These fields are known only now that the operation has a position.
	for i := range made {
		made[i].Position = out.Position
		made[i].Created = out.At
		made[i].UUID = store.SnapshotUUID(made[i].ID, out.Position, out.At)
	}
	intent, _ := out.intent.(events.SnapshotsCreated)
	return made, intent, nil
}

// CreationIntent returns the intent for a snapshot of imageName, or of all images if that is empty, and the images
// included. The caller holds the operation lock, which keeps the new snapshot IDs valid.
func (o *Snapshots) CreationIntent(imageName, name string) (events.SnapshotsCreated, []*store.Image, error) {
	intent := events.SnapshotsCreated{Name: name, Group: imageName == "", First: o.store.NextSnapshotID()}
	images, err := o.selectImages(imageName)
	for _, image := range images {
		if err := checkSnapshotNotConfusable(image, name, 0); err != nil {
			return intent, nil, err
		}
		intent.Images = append(intent.Images, image.ID())
	}
	return intent, images, err
}

// HasImages reports whether a snapshot of the directory would include an image.
func (o *Snapshots) HasImages() bool {
	_, err := o.selectImages("")
	return err == nil
}

// selectImages returns the images to include in a snapshot: the named image or, without a name, all images that are
// neither local nor quarantined. It then also leaves out orphans, because a snapshot would prevent their removal. And
// it leaves out clones that are still being copied, because their snapshots would not last.
func (o *Snapshots) selectImages(name string) ([]*store.Image, error) {
	if name != "" {
		image, err := FindImage(o.store, name)
		if err != nil {
			return nil, err
		}
		return []*store.Image{image}, nil
	}

	var images []*store.Image
	for _, info := range o.store.Images() {
		image, ok := o.store.Image(info.ID)
		if !ok || info.Quarantine != nil || info.Local() {
			continue
		}
		if IsOrphan(o.store, image) || IsUnfinishedClone(o.store, info) {
			continue
		}
		images = append(images, image)
	}
	if len(images) == 0 {
		return nil, fault.New(fault.NotFound,
			"the directory has no image to snapshot (local and quarantined images are excluded, as are unfinished clones)")
	}
	return images, nil
}

// onSnapshots runs an operation on the named snapshot of one image, or of each image that has one of that name. It
// returns the names of the images.
func (o *Snapshots) onSnapshots(
	ctx context.Context, r api.SnapRequest, op Operation, intend func(*store.Image, *store.Snapshot) (events.Event, error),
) ([]string, error) {
	names := []string{r.Image}
	if r.Image == "" {
		var err error
		if names, err = o.imagesWithSnapshot(ctx, r.Snapshot); err != nil {
			return nil, err
		}
	}
	for _, name := range names {
		err := o.runner.OnImage(ctx, op, name, func(image *store.Image) (events.Event, error) {
			snapshot, err := FindSnapshot(image, r.Snapshot)
			if err != nil {
				return nil, err
			}
			return intend(image, snapshot)
		})
		if err != nil {
			return nil, fault.New(fault.CodeOf(err), "%s@%s: %w", name, r.Snapshot, err)
		}
	}
	return names, nil
}

// imagesWithSnapshot returns the names of the images that have the named snapshot.
func (o *Snapshots) imagesWithSnapshot(ctx context.Context, snapshot string) ([]string, error) {
	if err := o.runner.AwaitSettled(ctx); err != nil {
		return nil, err
	}
	var names []string
	for _, info := range o.store.Images() {
		image, ok := o.store.Image(info.ID)
		if !ok {
			continue
		}
		if _, ok := image.Snapshot(snapshot); ok {
			names = append(names, info.Name)
		}
	}
	if len(names) == 0 {
		return nil, fault.New(fault.NotFound, "no image of the directory has a snapshot %q", snapshot)
	}
	return names, nil
}

// Remove removes a snapshot.
func (o *Snapshots) Remove(ctx context.Context, r api.SnapRequest) error {
	op := Operation{Isolation: Shared, Frees: true}
	_, err := o.onSnapshots(ctx, r, op, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotRemoved{Image: image.ID(), Snapshot: s.ID()}, nil
	})
	return err
}

// Rename renames a snapshot, and returns the names of the affected images.
func (o *Snapshots) Rename(ctx context.Context, r api.SnapRequest, name string) ([]string, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	return o.onSnapshots(ctx, r, Operation{Isolation: Shared}, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		renamed := events.SnapshotRenamed{Image: image.ID(), Snapshot: s.ID(), Name: name}
		return renamed, checkSnapshotNotConfusable(image, name, s.ID())
	})
}

// Protect protects a snapshot from removal, and returns the names of the affected images.
func (o *Snapshots) Protect(ctx context.Context, r api.SnapRequest) ([]string, error) {
	return o.onSnapshots(ctx, r, Operation{Isolation: Shared}, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotProtected{Image: image.ID(), Snapshot: s.ID()}, nil
	})
}

// Unprotect reverses [Snapshots.Protect].
func (o *Snapshots) Unprotect(ctx context.Context, r api.SnapRequest) ([]string, error) {
	op := Operation{Isolation: Shared, Frees: true}
	return o.onSnapshots(ctx, r, op, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotUnprotected{Image: image.ID(), Snapshot: s.ID()}, nil
	})
}

// Limit sets how many snapshots an image may have; 0 selects the maximum.
func (o *Snapshots) Limit(ctx context.Context, r api.SnapLimitRequest) error {
	limit := cmp.Or(r.Limit, events.SnapshotsMax)
	return o.runner.OnImage(ctx, Operation{Isolation: Shared}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.SnapshotLimitChanged{Image: image.ID(), Limit: limit}, nil
	})
}
