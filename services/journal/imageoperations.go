package journal

import (
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// Bounds of an image.
const (
	imageBytesMax     = 1 << 50
	sectorBytes       = 512
	imagesInDirectory = 4096
)

func checkImage(name string, size, objectSize uint64) error {
	if err := checkName(name); err != nil {
		return err
	}
	if err := store.CheckImage(size, objectSize); err != nil {
		return err
	}
	return checkSize(size)
}

func checkName(name string) error {
	if err := events.CheckName(name); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	return nil
}

func checkSize(size uint64) error {
	if size == 0 || size > imageBytesMax || size%sectorBytes != 0 {
		return fault.New(fault.Usage, "an image's size is a multiple of %d bytes up to 1 PiB, not %d", sectorBytes, size)
	}
	return nil
}

func imageOf(r *store.Store, name string) (*store.Image, error) {
	image, ok := r.Lookup(name)
	if !ok {
		return nil, fault.New(fault.NotFound, "there is no image %q", name)
	}
	return image, nil
}

// distinctImage refuses a new name of an image that looks like another's. Those of the image itself are
// not looked at: it may be given its name in other characters.
func distinctImage(r *store.Store, name string, of events.ImageID) error {
	if image, ok := r.Lookup(name); ok && host.NameOf(image, name) != name {
		return fault.New(fault.Exists, "%s is the UUID of image %q", name, image.Name())
	}
	return confusable.Check(name, func(yield func(string) bool) {
		for _, info := range r.Images() {
			if info.ID == of {
				continue
			}
			for _, other := range info.Names {
				if !yield(other) {
					return
				}
			}
		}
	})
}

// roomForImage refuses an image more than a directory holds.
func roomForImage(r *store.Store) error {
	if len(r.Images()) >= imagesInDirectory {
		return fault.New(fault.NoSpace, "the directory holds %d images, the most it can", imagesInDirectory)
	}
	return nil
}

// roomForName is [roomForImage] for one with a new name.
func roomForName(r *store.Store, name string) error {
	if err := distinctImage(r, name, 0); err != nil {
		return err
	}
	return roomForImage(r)
}

// imageOperations makes operations of the requests that change images.
type imageOperations struct {
	replica    *store.Store
	conflicts  *host.Conflicts
	operations *operations
	local      LocalImages
}

// NewImages returns the image operations of a runner's copy, whose conflict images must be open.
func NewImages(r *operations, local LocalImages) *imageOperations {
	return &imageOperations{replica: r.copy.Replica, conflicts: r.copy.Conflicts, operations: r, local: local}
}

func (o *imageOperations) create(ctx context.Context, r api.ImageCreateRequest) error {
	if r.ObjectSize == 0 {
		r.ObjectSize = store.ObjectSizeDefault
	}
	if err := checkImage(r.Image, r.Size, r.ObjectSize); err != nil {
		return err
	}
	_, err := o.operations.run(ctx, operation{isolation: sharing, intend: func() (events.Event, error) {
		return events.ImageCreated{Image: o.replica.NextImageID(), Name: r.Image, Size: r.Size, ObjectSize: r.ObjectSize}, roomForName(o.replica, r.Image)
	}})
	return err
}

func (o *imageOperations) clone(ctx context.Context, r api.ImageCloneRequest) error {
	if err := checkName(r.NewName); err != nil {
		return err
	}
	_, err := o.operations.onImage(ctx, operation{isolation: sharing, callsIn: imageNamed(o.replica, r.Image)}, r.Image, func(parent *store.Image) (events.Event, error) {
		snapshot, err := snapshotOf(parent, r.Snapshot)
		if err != nil {
			return nil, err
		}
		return events.ImageCloned{Image: o.replica.NextImageID(), Name: r.NewName, Parent: parent.ID(), Snapshot: snapshot.ID()}, roomForName(o.replica, r.NewName)
	})
	return err
}

func (o *imageOperations) resize(ctx context.Context, r api.ImageResizeRequest) error {
	if err := checkSize(r.Size); err != nil {
		return err
	}
	op := operation{isolation: excluding, destroys: r.AllowShrink, frees: r.AllowShrink}
	_, err := o.operations.onImage(ctx, op, r.Image, func(image *store.Image) (events.Event, error) {
		if r.Size < image.Size() && !r.AllowShrink {
			return nil, fault.New(fault.Busy,
				"image %q would shrink from %d to %d bytes and lose what lies beyond; say --allow-shrink to do so",
				r.Image, image.Size(), r.Size)
		}
		return events.ImageResized{Image: image.ID(), Size: r.Size}, nil
	})
	return err
}

// remove removes an image that no client has open, or one of its names while it has
// others.
func (o *imageOperations) remove(ctx context.Context, r api.ImageRequest) error {
	if _, ours := o.replica.Lookup(r.Image); !ours && o.conflicts.Has(r.Image) {
		return o.conflicts.Remove(r.Image) // it is of no history
	}
	op := operation{isolation: excluding, destroys: true, frees: true}
	_, err := o.operations.onImage(ctx, op, r.Image, func(image *store.Image) (events.Event, error) {
		if len(image.Names()) > 1 {
			if host.NameOf(image, r.Image) != r.Image {
				return nil, fault.New(fault.Usage, "image %s has the names %q: remove each", r.Image, image.Names())
			}
			return events.ImageUnlinked{Image: image.ID(), Name: r.Image}, nil
		}
		return events.ImageRemoved{Image: image.ID()}, nil
	})
	return err
}

func (o *imageOperations) rename(ctx context.Context, r api.ImageNameRequest) error {
	if err := checkName(r.NewName); err != nil {
		return err
	}
	_, err := o.operations.onImage(ctx, operation{isolation: sharing}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.ImageRenamed{Image: image.ID(), From: host.NameOf(image, r.Image), To: r.NewName}, distinctImage(o.replica, r.NewName, image.ID())
	})
	return err
}

func (o *imageOperations) link(ctx context.Context, r api.ImageNameRequest) error {
	if err := checkName(r.NewName); err != nil {
		return err
	}
	_, err := o.operations.onImage(ctx, operation{isolation: sharing}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.ImageLinked{Image: image.ID(), Name: r.NewName}, distinctImage(o.replica, r.NewName, 0)
	})
	return err
}

func (o *imageOperations) changeFeature(ctx context.Context, r api.ImageFeatureRequest, tell func(rpc.Progress)) error {
	if r.Feature == events.FeatureLocal {
		return o.local.SetLocal(ctx, r, tell)
	}
	if !slices.Contains(events.Features(), r.Feature) {
		return fault.New(fault.Usage, "there is no feature %q; there are %s", r.Feature, strings.Join(events.Features(), ", "))
	}
	_, err := o.operations.onImage(ctx, operation{isolation: excluding, callsIn: imageNamed(o.replica, r.Image)}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.FeatureChanged{Image: image.ID(), Feature: r.Feature, Enabled: r.Enabled}, nil
	})
	return err
}

func (o *imageOperations) setMetadata(ctx context.Context, r api.MetadataRequest) error {
	_, err := o.operations.onImage(ctx, operation{isolation: sharing}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.MetadataSet{Image: image.ID(), Key: r.Key, Value: r.Value}, nil
	})
	return err
}

func (o *imageOperations) unsetMetadata(ctx context.Context, r api.MetadataRequest) error {
	_, err := o.operations.onImage(ctx, operation{isolation: sharing}, r.Image, func(image *store.Image) (events.Event, error) {
		return events.MetadataRemoved{Image: image.ID(), Key: r.Key}, nil
	})
	return err
}
