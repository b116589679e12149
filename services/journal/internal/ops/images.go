package ops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/proto/volumeimage"
	"tidemark/internal/store"
)

// ImagesMax is the most images that a directory can have.
const ImagesMax = 4096

// CheckName validates the name of an image, a snapshot or a mark.
func CheckName(name string) error {
	if err := events.CheckName(name); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	return nil
}

// FindImage returns the named image, or an error with the code [fault.NotFound].
func FindImage(r *store.Store, name string) (*store.Image, error) {
	image, ok := r.Lookup(name)
	if !ok {
		return nil, fault.New(fault.NotFound, "there is no image %q", name)
	}
	return image, nil
}

// OrphanSuffix returns the name suffix of an orphan: an image that a client has removed but still has open.
func OrphanSuffix(id events.ImageID) string { return ".orphan-" + strconv.Itoa(int(id)) }

// IsOrphan reports whether an image is to be removed when its last hold ends. One that was given another name is not.
func IsOrphan(r *store.Store, image *store.Image) bool {
	hasOnlyOrphanName := strings.HasSuffix(image.Name(), OrphanSuffix(image.ID())) && len(image.Names()) == 1
	return hasOnlyOrphanName && slices.Contains(r.Clients().Orphans(), image.ID())
}

// CloningSuffix returns the name suffix of the image with a UUID while a snapshot is copied into it.
func CloningSuffix(uuid string) string { return ".cloning-" + uuid[:8] }

// IsUnfinishedClone reports whether an image has only the temporary name of a clone that is copied.
func IsUnfinishedClone(r *store.Store, image store.ImageInfo) bool {
	return len(image.Names) == 1 && strings.HasSuffix(image.Name, CloningSuffix(r.Identity().ImageUUID(image.ID)))
}

// CheckDistinctName refuses a new image name that could be confused with the name or the UUID of another image. The
// parameter except is the ID of the image that is being renamed, or 0 for none. That image's names are ignored, so that
// it can be renamed to another spelling of its own name.
func CheckDistinctName(r *store.Store, name string, except events.ImageID) error {
	if image, ok := r.Lookup(name); ok && host.NameOf(image, name) != name {
		return fault.New(fault.Exists, "%s is the UUID of image %q", name, image.Name())
	}
	otherNames := func(yield func(string) bool) {
		for _, info := range r.Images() {
			if info.ID == except {
				continue
			}
			for _, other := range info.Names {
				if !yield(other) {
					return
				}
			}
		}
	}
	return confusable.Check(name, otherNames)
}

// CheckImageLimit refuses another image in a directory that has [ImagesMax] already.
func CheckImageLimit(r *store.Store) error {
	if len(r.Images()) >= ImagesMax {
		return fault.New(fault.NoSpace, "the directory holds %d images, which is the maximum", ImagesMax)
	}
	return nil
}

// CheckNewName combines [CheckDistinctName] and [CheckImageLimit] for a new image.
func CheckNewName(r *store.Store, name string) error {
	if err := CheckDistinctName(r, name, 0); err != nil {
		return err
	}
	return CheckImageLimit(r)
}

// Images turns the requests that change images into operations.
type Images struct {
	store     *store.Store
	conflicts *host.Conflicts
	runner    *Runner
	local     LocalImages
}

// NewImages returns the image operations of a runner's copy, whose conflict images must be open.
func NewImages(r *Runner, local LocalImages) *Images {
	return &Images{store: r.copy.Store, conflicts: r.copy.Conflicts, runner: r, local: local}
}

// Create creates an empty image.
func (o *Images) Create(ctx context.Context, r api.ImageCreateRequest) error {
	return o.CreateAs(ctx, r, func(string) string { return r.Image })
}

// CreateAs is like [Images.Create], but the image gets the name that nameFor returns for the new image's UUID.
func (o *Images) CreateAs(ctx context.Context, r api.ImageCreateRequest, nameFor func(uuid string) string) error {
	r.ObjectSize = cmp.Or(r.ObjectSize, store.ObjectSizeDefault)
	if err := api.CheckImage(r.Image, r.Size, r.ObjectSize); err != nil {
		return err
	}
	_, err := o.runner.Run(ctx, Operation{Isolation: Shared, Intend: func() (events.Event, error) {
		id := o.store.NewImageID()
		name := nameFor(o.store.Identity().ImageUUID(id))
		return events.ImageCreated{Image: id, Name: name, Size: r.Size, ObjectSize: r.ObjectSize}, CheckNewName(o.store, name)
	}})
	return err
}

// Clone creates a clone of a snapshot.
func (o *Images) Clone(ctx context.Context, r api.ImageCloneRequest) error {
	if err := CheckName(r.NewName); err != nil {
		return err
	}
	op := Operation{Isolation: Shared, Recalls: ImageNamed(o.store, r.Image)}
	return o.runner.OnImage(ctx, op, r.Image, func(parent *store.Image) (events.Event, error) {
		snapshot, err := FindSnapshot(parent, r.Snapshot)
		if err != nil {
			return nil, err
		}
		cloned := events.ImageCloned{Image: o.store.NewImageID(), Name: r.NewName, Parent: parent.ID(), Snapshot: snapshot.ID()}
		return cloned, CheckNewName(o.store, r.NewName)
	})
}

// Resize changes the size of an image. It shrinks one only if the request allows that.
func (o *Images) Resize(ctx context.Context, r api.ImageResizeRequest) error {
	if err := api.CheckImageSize(r.Size); err != nil {
		return err
	}
	op := Operation{Isolation: Exclusive, Destroys: r.AllowShrink, Frees: r.AllowShrink}
	return o.runner.OnImage(ctx, op, r.Image, func(image *store.Image) (events.Event, error) {
		if r.Size < image.Size() && !r.AllowShrink {
			return nil, fault.New(fault.Busy,
				"image %q would shrink from %d to %d bytes and lose what lies beyond; say --allow-shrink to do so",
				r.Image, image.Size(), r.Size)
		}
		return events.ImageResized{Image: image.ID(), Size: r.Size}, nil
	})
}

// Remove removes one name of an image. With its last name it removes the image, which no client may have open. A name
// that the store lacks may be that of a conflict image kept by a resync, which is deleted directly.
func (o *Images) Remove(ctx context.Context, r api.ImageRequest) error { return o.remove(ctx, r, nil) }

// Purge removes one name of an image. If that is the last name, it removes the image together with all its snapshots.
// It holds the operation lock throughout, so that a schedule cannot add a snapshot meanwhile.
func (o *Images) Purge(ctx context.Context, r api.ImageRequest) error {
	return o.remove(ctx, r, func() error {
		image, err := FindImage(o.store, r.Image)
		if err != nil || len(image.Names()) > 1 { // an image that keeps another name keeps its snapshots
			return err
		}
		if err := o.checkPurge(image); err != nil {
			return err
		}
		for _, s := range image.Snapshots() {
			intend := func() (events.Event, error) { return events.SnapshotRemoved{Image: image.ID(), Snapshot: s.ID}, nil }
			if _, err := o.runner.Execute(Operation{Isolation: Shared, Intend: intend}); err != nil {
				return err
			}
		}
		return nil
	})
}

// checkPurge checks that an image and all its snapshots may be removed. It runs before the first removal, so that an
// image which cannot be removed does not lose its snapshots.
func (o *Images) checkPurge(image *store.Image) error {
	steps := []events.Event{events.ImageRemoved{Image: image.ID()}}
	for _, s := range image.Snapshots() {
		if s.Protected {
			return fault.New(fault.Busy, "snapshot %q of image %q is protected, so nothing is removed: `%s` ends that", s.Name, image.Name(),
				hints.Command("snap", "unprotect", o.runner.copy.Dir.Name.Join(image.Name())+"@"+s.Name))
		}
		steps = append(steps, events.SnapshotRemoved{Image: image.ID(), Snapshot: s.ID})
	}
	if allow := o.runner.hooks.Allow; allow != nil {
		return cmp.Or(lists.Map(steps, allow)...) // the first refusal
	}
	return nil
}

// remove removes one name of an image, and with the last name the image itself. The function first, which may be nil,
// runs before the removal under the same lock. If the only obstacle is snapshots that backups have taken for
// themselves, remove deletes those snapshots and tries once more.
func (o *Images) remove(ctx context.Context, r api.ImageRequest, first func() error) error {
	if _, inStore := o.store.Lookup(r.Image); !inStore && o.conflicts.Has(r.Image) {
		return o.conflicts.Remove(r.Image) // these images are not journaled
	}
	var bases []events.SnapshotRemoved
	tryRemove := func() error {
		op := Operation{Isolation: Exclusive, Destroys: true, Frees: true, first: first}
		return o.runner.OnImage(ctx, op, r.Image, func(image *store.Image) (_ events.Event, err error) {
			if len(image.Names()) == 1 {
				bases, err = o.basesInTheWay(image)
				return events.ImageRemoved{Image: image.ID()}, err
			}
			if host.NameOf(image, r.Image) != r.Image {
				return nil, fault.New(fault.Usage, "image %s has the names %q: remove each name separately, not by UUID", r.Image, image.Names())
			}
			return events.ImageUnlinked{Image: image.ID(), Name: r.Image}, nil
		})
	}
	if err := tryRemove(); !errors.Is(err, errHasBases) {
		return err
	}

	for _, base := range bases {
		intend := func() (events.Event, error) { return base, nil }
		if _, err := o.runner.run(ctx, Operation{Isolation: Shared, Frees: true, Intend: intend}); err != nil {
			return err
		}
	}
	return tryRemove()
}

var errHasBases = fault.New(fault.Busy, "a backup has taken a snapshot of the image meanwhile")

// basesInTheWay checks whether the only obstacle to removing an image is its bases, the snapshots that backups have
// taken for themselves ([Hooks.Disposable]). If so, it returns the events that remove them, together with errHasBases.
// No user has asked for such snapshots, and they are of no use without the image. It returns nil and no error if the
// image has no snapshots, or has one that is protected or not disposable.
func (o *Images) basesInTheWay(image *store.Image) (bases []events.SnapshotRemoved, err error) {
	if allow := o.runner.hooks.Allow; allow != nil && image.HasSnapshots() {
		err = allow(events.ImageRemoved{Image: image.ID()})
	}
	for _, s := range image.Snapshots() {
		disposable := o.runner.hooks.Disposable
		if disposable == nil || !disposable(s) || s.Protected {
			return nil, nil // the store refuses to remove an image that has a snapshot
		}
		err = cmp.Or(err, o.runner.inUse(s.Position))
		bases = append(bases, events.SnapshotRemoved{Image: image.ID(), Snapshot: s.ID})
	}
	if err != nil || len(bases) == 0 {
		return nil, err
	}
	return bases, errHasBases
}

// Rename replaces one name of an image. It may use the reserve of disk space (Frees), because the deletion of a volume
// begins with a rename, and must work on a full disk.
func (o *Images) Rename(ctx context.Context, r api.ImageNameRequest) error {
	if err := CheckName(r.NewName); err != nil {
		return err
	}
	return o.runner.OnImage(ctx, Operation{Isolation: Shared, Frees: true}, r.Image, func(image *store.Image) (events.Event, error) {
		renamed := events.ImageRenamed{Image: image.ID(), From: host.NameOf(image, r.Image), To: r.NewName}
		return renamed, CheckDistinctName(o.store, r.NewName, image.ID())
	})
}

// Link gives an image an additional name.
func (o *Images) Link(ctx context.Context, r api.ImageNameRequest) error {
	if err := CheckName(r.NewName); err != nil {
		return err
	}
	return o.runner.OnImage(ctx, Operation{Isolation: Shared}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.ImageLinked{Image: image.ID(), Name: r.NewName}, CheckDistinctName(o.store, r.NewName, 0)
	})
}

// ChangeFeature enables or disables a feature of an image.
func (o *Images) ChangeFeature(ctx context.Context, r api.ImageFeatureRequest, progress func(rpc.Progress)) error {
	if r.Feature == events.FeatureLocal {
		return o.local.SetLocal(ctx, r, progress)
	}
	if !slices.Contains(events.Features(), r.Feature) {
		return fault.New(fault.Usage, "there is no feature %q; there are %s", r.Feature, strings.Join(events.Features(), ", "))
	}
	op := Operation{Isolation: Exclusive, Recalls: ImageNamed(o.store, r.Image)}
	return o.runner.OnImage(ctx, op, r.Image, func(image *store.Image) (events.Event, error) {
		return events.FeatureChanged{Image: image.ID(), Feature: r.Feature, Enabled: r.Enabled}, nil
	})
}

// SetMetadata sets a metadata key of an image. If the key gives a storage driver's volume record to an image that no
// driver has made, as a restore does, SetMetadata first marks the image as not owning its directory. Otherwise,
// deleting that volume could remove the directory's history.
func (o *Images) SetMetadata(ctx context.Context, r api.MetadataRequest) error {
	if copiesVolume(o.store, r) {
		disown := api.MetadataRequest{Image: r.Image, Key: volumeimage.KeyOwnsDirectory, Value: volumeimage.Disowned}
		if err := o.SetMetadata(ctx, disown); err != nil {
			return err
		}
	}
	// The deletion of a volume sets this key, and must work on a full disk. So that may use the reserve of space (Frees).
	op := Operation{Isolation: Shared, Frees: r.Key == volumeimage.KeyOwnsDirectory}
	return o.runner.OnImage(ctx, op, r.Image, func(image *store.Image) (events.Event, error) {
		return events.MetadataSet{Image: image.ID(), Key: r.Key, Value: r.Value}, nil
	})
}

// UnsetMetadata removes a metadata key of an image.
func (o *Images) UnsetMetadata(ctx context.Context, r api.MetadataRequest) error {
	return o.runner.OnImage(ctx, Operation{Isolation: Shared}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.MetadataRemoved{Image: image.ID(), Key: r.Key}, nil
	})
}
