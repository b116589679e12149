package journal

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

func snapshotOf(image *store.Image, name string) (*store.Snapshot, error) {
	snapshot, ok := image.Snapshot(name)
	if !ok {
		return nil, fault.New(fault.NotFound, "image %q has no snapshot %q", image.Name(), name)
	}
	return snapshot, nil
}

// distinctSnapshot refuses a new name that looks like that of another snapshot of the image.
func distinctSnapshot(image *store.Image, name string, of events.SnapshotID) error {
	if s, ok := image.Snapshot(name); ok && s.UUID() == name {
		return fault.New(fault.Exists, "%s is the UUID of snapshot %q", name, s.Name())
	}
	return confusable.Check(name, func(yield func(string) bool) {
		for _, s := range image.Snapshots() {
			if s.ID != of && !yield(s.Name) {
				return
			}
		}
	})
}

// snapshotOperations makes operations of the requests that change snapshots.
type snapshotOperations struct {
	replica    *store.Store
	catalog    host.Catalog
	operations *operations
	local      LocalImages
}

// NewSnapshots returns the snapshot operations of a runner's copy. catalog describes the snapshots that it creates.
func NewSnapshots(r *operations, catalog host.Catalog, local LocalImages) *snapshotOperations {
	return &snapshotOperations{replica: r.copy.Replica, catalog: catalog, operations: r, local: local}
}

// create takes a snapshot of an image, or of all images at one position. It is
// answered when it is safe, and shown when it is applied: [operations.settled].
func (o *snapshotOperations) create(ctx context.Context, r api.SnapRequest) ([]api.Snapshot, error) {
	if err := checkName(r.Snapshot); err != nil {
		return nil, err
	}
	var made []api.Snapshot
	out, err := o.operations.run(ctx, operation{isolation: ordering, callsIn: imageNamed(o.replica, r.Image), intend: func() (events.Event, error) {
		intent, images, err := o.intend(r.Image, r.Snapshot)
		for i, image := range images {
			made = append(made, o.catalog.DescribeSnapshot(image.Name(), store.SnapshotInfo{
				ID: intent.First + events.SnapshotID(i), Name: intent.Name, Size: image.Size(), Group: intent.Group,
			}))
		}
		return intent, err
	}})
	if err != nil {
		return nil, err
	}
	for i := range made {
		made[i].Position, made[i].Created = out.position, out.at
		made[i].UUID = store.SnapshotUUID(made[i].ID, out.position, out.at)
	}
	return made, nil
}

// intend decides the snapshot of an image, or without one of all images.
func (o *snapshotOperations) intend(of, name string) (events.SnapshotsCreated, []*store.Image, error) {
	intent := events.SnapshotsCreated{Name: name, Group: of == "", First: o.replica.NextSnapshotID()}
	images, err := o.snapshotted(of)
	for _, image := range images {
		if err := distinctSnapshot(image, name, 0); err != nil {
			return intent, nil, err
		}
		intent.Images = append(intent.Images, image.ID())
	}
	return intent, images, err
}

// snapshotted returns the image of a name, or all images that are neither local nor set aside.
func (o *snapshotOperations) snapshotted(name string) ([]*store.Image, error) {
	if name != "" {
		image, err := imageOf(o.replica, name)
		if err != nil {
			return nil, err
		}
		return []*store.Image{image}, nil
	}
	var images []*store.Image
	for _, info := range o.replica.Images() {
		if image, ok := o.replica.Image(info.ID); ok && info.Aside == nil && !info.Local() {
			images = append(images, image)
		}
	}
	if len(images) == 0 {
		return nil, fault.New(fault.NotFound, "the directory has no image to take a snapshot of: those that are local or set aside are left out")
	}
	return images, nil
}

// onSnapshots carries out an operation on the snapshot of a name: of one image, or of each
// that has it. It returns the names of the images.
func (o *snapshotOperations) onSnapshots(ctx context.Context, r api.SnapRequest, op operation, intend func(*store.Image, *store.Snapshot) (events.Event, error)) ([]string, error) {
	names := []string{r.Image}
	if r.Image == "" {
		var err error
		if names, err = o.having(ctx, r.Snapshot); err != nil {
			return nil, err
		}
	}
	for _, name := range names {
		_, err := o.operations.onImage(ctx, op, name, func(image *store.Image) (events.Event, error) {
			snapshot, err := snapshotOf(image, r.Snapshot)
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

// having names the images that have a snapshot of a name.
func (o *snapshotOperations) having(ctx context.Context, snapshot string) ([]string, error) {
	if err := o.operations.settled(ctx); err != nil {
		return nil, err
	}
	var names []string
	for _, info := range o.replica.Images() {
		image, ok := o.replica.Image(info.ID)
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

func (o *snapshotOperations) remove(ctx context.Context, r api.SnapRequest) error {
	_, err := o.onSnapshots(ctx, r, operation{isolation: sharing, frees: true}, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotRemoved{Image: image.ID(), Snapshot: s.ID()}, nil
	})
	return err
}

func (o *snapshotOperations) rename(ctx context.Context, r api.SnapRequest, name string) ([]string, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	return o.onSnapshots(ctx, r, operation{isolation: sharing}, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotRenamed{Image: image.ID(), Snapshot: s.ID(), Name: name}, distinctSnapshot(image, name, s.ID())
	})
}

func (o *snapshotOperations) protect(ctx context.Context, r api.SnapRequest) ([]string, error) {
	return o.onSnapshots(ctx, r, operation{isolation: sharing}, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotProtected{Image: image.ID(), Snapshot: s.ID()}, nil
	})
}

func (o *snapshotOperations) unprotect(ctx context.Context, r api.SnapRequest) ([]string, error) {
	return o.onSnapshots(ctx, r, operation{isolation: sharing, frees: true}, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotUnprotected{Image: image.ID(), Snapshot: s.ID()}, nil
	})
}

// rollback gives an image the content of a snapshot again, while no client could be
// confused by that: none has it open for writing.
func (o *snapshotOperations) rollback(ctx context.Context, r api.SnapRequest) error {
	if r.Image == "" { // a directory is not to be left half rolled back
		for _, info := range o.replica.Images() {
			if image, ok := o.replica.Image(info.ID); ok && info.Local() {
				if _, has := image.Snapshot(r.Snapshot); has {
					return o.local.ErrLocal(image)
				}
			}
		}
	}
	op := operation{isolation: excluding, destroys: true, frees: true}
	_, err := o.onSnapshots(ctx, r, op, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotRolledBack{Image: image.ID(), Snapshot: s.ID()}, nil
	})
	return err
}

func (o *snapshotOperations) limit(ctx context.Context, r api.SnapLimitRequest) error {
	limit := r.Limit
	if limit == 0 {
		limit = events.SnapshotsMax
	}
	_, err := o.operations.onImage(ctx, operation{isolation: sharing}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.SnapshotLimitChanged{Image: image.ID(), Limit: limit}, nil
	})
	return err
}
