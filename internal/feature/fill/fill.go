// Package fill makes new images from content that is kept elsewhere: in a snapshot, a backup or a trash. It writes as a
// client would, so the images are logged and mirrored. Only in a new directory may their content bypass the journal.
//
//	create under a temporary name ──► set the metadata ──► write, make safe ──► enable the features ──► name
//
// The last rename commits it. A crash before that leaves images with temporary names. Only the caller knows whether
// such a name proves that an image is a leftover, so it is the caller that removes them.
package fill

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// Image describes an image to make.
type Image struct {
	Names []string // at least one
	// Temporary returns the name that the image has until all are whole. It is called before the image is logged.
	Temporary        func(uuid string) string
	Size, ObjectSize uint64
	Metadata         map[string]string
	Features         []string
	// Write writes the content to the empty image.
	Write func(ctx context.Context, to nbd.Device) error
	// Repeatable is set if Write may be called again after a failure, so that [Filler].Bypass can be tried.
	Repeatable bool
	// Receipt returns metadata to set once the content is safe. It may be nil.
	Receipt func(uuid string) (key, value string)
	// Written is the UUID of an image that an earlier run has left with its whole content, or is empty.
	Written string
}

// Images are the operations on images that a [Filler] needs.
type Images interface {
	CreateAs(ctx context.Context, r api.ImageCreateRequest, name func(uuid string) string) error
	Purge(context.Context, api.ImageRequest) error
	Rename(context.Context, api.ImageNameRequest) error
	Link(context.Context, api.ImageNameRequest) error
	SetMetadata(context.Context, api.MetadataRequest) error
	ChangeFeature(context.Context, api.ImageFeatureRequest, func(rpc.Progress)) error
}

// Filler fills images in one opening of a primary directory.
type Filler struct {
	Images         Images
	RemoveSnapshot func(context.Context, api.SnapRequest) error
	// Find returns the image with a name or a UUID, once the store shows every acknowledged operation.
	Find func(ctx context.Context, image string) (*store.Image, error)
	// Open opens an image for writing. Closing it makes the writes safe.
	Open func(context.Context, *store.Image) (nbd.Device, error)
	// Bypass tries to fill an image past the journal, and reports whether it has. It may be nil.
	Bypass func(ctx context.Context, image string, write func(context.Context, nbd.Device) error) (done bool, _ error)
	// Free admits removals, and Operate all other operations, which may be waiting for the space that a removal frees.
	Operate, Free Gate
}

// Gate calls a function that runs one operation, when the directory has room for it.
type Gate func(context.Context, func() error) error

// Stage is a part of [Filler.Run]. It decides what a failure leaves.
type Stage uint8

// The stages, in their order.
const (
	Building          Stage = iota // a failure removes the images
	RemovingSnapshots              // the images are whole, and stay under their temporary names
	Naming                         // all stay, so that one with a temporary name shows that the set is incomplete
)

// Failure says where [Filler.Run] has failed.
type Failure struct {
	Stage      Stage
	Name, UUID string // of the image; Name is the first that it was to get
	Cleanup    error  // why the images were not removed after [Building]
}

// draft is an image under way. It is addressed by its UUID, because another image may get its temporary name.
type draft struct {
	Image
	uuid, temporary string // empty until it is created
}

// Run creates the images under temporary names, fills them, and gives them their final names only when all are
// complete. With an error, the Failure tells the stage and the image. ctx ends when the user cancels, whereas opening
// lasts as long as the directory is open. The naming uses opening, because a cancellation there would leave only some
// of the images named.
func (f *Filler) Run(ctx, opening context.Context, images ...Image) (Failure, error) {
	drafts := make([]draft, len(images))
	for i, image := range images {
		drafts[i].Image = image
	}

	// All images take a step before any takes the next.
	steps := []struct {
		stage Stage
		do    func(*draft) error
	}{
		{Building, func(d *draft) error { return f.create(ctx, opening, d) }},
		{Building, func(d *draft) error { return f.write(ctx, d) }},
		{Building, func(d *draft) error { return f.enableFeatures(ctx, d) }},
		{RemovingSnapshots, func(d *draft) error { return f.removeSnapshots(opening, d.uuid) }},
		{Naming, func(d *draft) error { return f.name(opening, d) }},
	}
	for _, step := range steps {
		for i := range drafts {
			if err := step.do(&drafts[i]); err != nil {
				failure := Failure{Stage: step.stage, Name: drafts[i].Names[0], UUID: drafts[i].uuid}
				if step.stage == Building && opening.Err() == nil {
					failure.Cleanup = f.discard(opening, drafts)
				}
				return failure, err
			}
		}
	}
	return Failure{}, nil
}

// create creates an empty image under its temporary name, and sets its metadata. If an earlier run has written the
// whole image, d.Written is that image's UUID, and create only adopts it.
//
// ctx is the caller's context, and the context opening lasts as long as the directory is open. The request to create
// the image uses opening, so that cancelling ctx does not abandon it. An abandoned request could still take effect
// after the cleanup, and leave an image.
func (f *Filler) create(ctx, opening context.Context, d *draft) error {
	if d.Written != "" {
		// d.temporary stays empty, so that discard keeps the image after a failure: its siblings may already have their names.
		d.uuid = d.Written
		return nil
	}

	// The UUID derives from the store's next image ID, which a failed creation does not use up. So d gets the UUID only on
	// success. Otherwise it could name an unrelated image that is created later.
	created := *d
	nameTemporarily := func(uuid string) string {
		created.uuid = uuid
		created.temporary = d.Temporary(uuid)
		return created.temporary
	}
	err := f.Operate(ctx, func() error {
		request := api.ImageCreateRequest{Image: d.Names[0], Size: d.Size, ObjectSize: d.ObjectSize}
		return f.Images.CreateAs(opening, request, nameTemporarily)
	})
	if err != nil {
		return err
	}
	*d = created

	for key, value := range d.Metadata {
		if err := operate(ctx, f.Operate, f.Images.SetMetadata, api.MetadataRequest{Image: d.uuid, Key: key, Value: value}); err != nil {
			return err
		}
	}
	return nil
}

// write writes an image's content, and then sets its receipt: optional metadata that tells a later run that the content
// is complete. It does nothing if an earlier run has written the image.
func (f *Filler) write(ctx context.Context, d *draft) error {
	if d.Written != "" {
		return nil
	}
	if err := f.writeContent(ctx, d); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if d.Receipt == nil {
		return nil
	}
	key, value := d.Receipt(d.uuid)
	return operate(ctx, f.Operate, f.Images.SetMetadata, api.MetadataRequest{Image: d.uuid, Key: key, Value: value})
}

// writeContent writes an image's content, and returns when that content is durable. If the writing can be repeated, it
// first tries to bypass the journal, and falls back to ordinary writes.
func (f *Filler) writeContent(ctx context.Context, d *draft) error {
	if d.Repeatable && f.Bypass != nil {
		if done, err := f.Bypass(ctx, d.uuid, d.Write); done || err != nil {
			return err
		}
	}
	image, err := f.Find(ctx, d.uuid)
	if err != nil {
		return err
	}
	device, err := f.Open(ctx, image)
	if err != nil {
		return err
	}
	err = d.Write(ctx, device)
	closeErr := device.Close(ctx)
	return cmp.Or(err, closeErr)
}

func (f *Filler) enableFeatures(ctx context.Context, d *draft) error {
	for _, feature := range d.Features {
		request := api.ImageFeatureRequest{Image: d.uuid, Feature: feature, Enabled: true}
		if err := f.Operate(ctx, func() error { return f.Images.ChangeFeature(ctx, request, func(rpc.Progress) {}) }); err != nil {
			return err
		}
	}
	return nil
}

// removeSnapshots removes all snapshots of a newly filled image. Any snapshot was taken during the filling, for example
// by a schedule. So it may have only a part of the content, and it would prevent the image's removal.
func (f *Filler) removeSnapshots(ctx context.Context, name string) error {
	image, err := f.Find(ctx, name)
	if err != nil {
		return err
	}
	for _, s := range image.Snapshots() {
		err := operate(ctx, f.Free, f.RemoveSnapshot, api.SnapRequest{Image: name, Snapshot: s.Name})
		if fault.Ignore(fault.NotFound, err) != nil {
			return err
		}
	}
	return nil
}

// name gives an image its final names. The rename comes last, because it commits the image.
func (f *Filler) name(ctx context.Context, d *draft) error {
	for _, other := range d.Names[1:] {
		if err := operate(ctx, f.Operate, f.Images.Link, api.ImageNameRequest{Image: d.uuid, NewName: other}); err != nil {
			return err
		}
	}
	return operate(ctx, f.Operate, f.Images.Rename, api.ImageNameRequest{Image: d.uuid, NewName: d.Names[0]})
}

// discard removes the unfinished images of a failed run, and returns the first error. It spares an image whose names
// are not just its temporary name from this run, for example because a user has renamed it.
func (f *Filler) discard(ctx context.Context, drafts []draft) (first error) {
	for _, d := range drafts {
		image, err := f.Find(ctx, d.uuid)
		if err == nil && slices.Equal(image.Names(), []string{d.temporary}) {
			err = f.Remove(ctx, d.uuid)
		}
		first = cmp.Or(first, fault.Ignore(fault.NotFound, err))
	}
	return first
}

// Remove removes an unfinished image with its snapshots, unless it is gone. image is its name or its UUID.
func (f *Filler) Remove(ctx context.Context, image string) error {
	return fault.Ignore(fault.NotFound, operate(ctx, f.Free, f.Images.Purge, api.ImageRequest{Image: image}))
}

// operate runs an operation with its request through a gate.
func operate[Request any](ctx context.Context, gate Gate, operation func(context.Context, Request) error, r Request) error {
	return gate(ctx, func() error { return operation(ctx, r) })
}

// WriteSparse writes the blocks of p that are not all zeroes, so that a new image takes no more space than the old one.
func WriteSparse(ctx context.Context, device nbd.Device, p []byte, offset uint64) (err error) {
	results := make(chan error, len(p)/store.BlockSize+1)
	writes := 0

	var zeroes [store.BlockSize]byte
	isZero := func(at int) bool { return bytes.HasPrefix(zeroes[:], p[at:min(at+store.BlockSize, len(p))]) }
	for from := 0; from < len(p); from += store.BlockSize {
		to := from // the end of the run of blocks with data that begins at from
		for to < len(p) && !isZero(to) {
			to = min(to+store.BlockSize, len(p))
		}
		if to > from {
			device.Write(ctx, p[from:to], offset+uint64(from), false, func(err error) { results <- err })
			from = to // the loop then skips the block at to, which is all zeroes
			writes++
		}
	}

	for range writes {
		if failed := <-results; err == nil {
			err = failed
		}
	}
	return err
}
