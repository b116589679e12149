package client

import (
	"context"
	"strings"
	"sync/atomic"

	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
	"tidemark/internal/nbd"
)

// Image is an open image or snapshot. While it is open, it cannot be removed, rolled back or shrunk.
type Image struct {
	image  *gateway.Image
	closed atomic.Bool
}

// Open opens an image for reading and writing. Unless the image has the feature shared, Open fails while another writer
// is connected, and revokes the right of a writer that is disconnected.
func (d *Directory) Open(ctx context.Context, image string) (*Image, error) {
	opened, err := d.dir.Open(ctx, image, "", false)
	if err != nil {
		return nil, err
	}
	i := &Image{image: opened}
	if err = i.check(0, 0, true); err == nil {
		err = opened.Take(ctx)
	}
	if err != nil {
		_ = opened.Close(ctx) // it has written nothing
		return nil, err
	}
	return i, nil
}

// OpenReadOnly opens IMAGE or IMAGE@SNAPSHOT for reading.
func (d *Directory) OpenReadOnly(ctx context.Context, name string) (*Image, error) {
	image, snapshot, _ := strings.Cut(name, "@")
	opened, err := d.dir.Open(ctx, image, snapshot, true)
	if err != nil {
		return nil, err
	}
	return &Image{image: opened}, nil
}

// Size returns the size in bytes that the image had when it was opened.
func (i *Image) Size() uint64 { return i.image.Info().Size }

func (i *Image) check(offset, length uint64, changes bool) error {
	switch info := i.image.Info(); {
	case i.closed.Load():
		return fault.New(fault.Usage, "image %s is closed", info.Name)
	case changes && info.ReadOnly:
		return fault.New(fault.ReadOnly, "image %s is read-only", info.Name)
	case offset > info.Size || length > info.Size-offset:
		return fault.New(fault.Usage, "%d bytes at %d do not lie in image %s of %d bytes", length, offset, info.Name, info.Size)
	}
	return nil
}

// Read fills p from an offset.
func (i *Image) Read(ctx context.Context, p []byte, offset uint64) error {
	if err := i.check(offset, uint64(len(p)), false); err != nil {
		return err
	}
	return i.image.ReadAt(ctx, p, offset)
}

// Write stores p at an offset. When it returns, the data survives a crash of this process and of the owner's. After
// [Image.Flush] it also survives a power loss of both machines. More than 256 KiB are written in pieces.
func (i *Image) Write(ctx context.Context, p []byte, offset uint64) error {
	if err := i.check(offset, uint64(len(p)), true); err != nil || len(p) == 0 {
		return err
	}
	return i.image.Await(ctx, func(ctx context.Context, done func(error)) { i.image.Write(ctx, p, offset, false, done) })
}

// Discard makes a range read as zeroes, and frees its space.
func (i *Image) Discard(ctx context.Context, offset, length uint64) error {
	if err := i.check(offset, length, true); err != nil || length == 0 {
		return err
	}
	return i.image.Await(ctx, func(ctx context.Context, done func(error)) {
		i.image.Zero(ctx, nbd.ZeroRequest{Offset: offset, Length: length}, done)
	})
}

// Flush returns when all writes that have returned are safe at the owner.
func (i *Image) Flush(ctx context.Context) error {
	if err := i.check(0, 0, false); err != nil {
		return err
	}
	return i.image.Await(ctx, i.image.Flush)
}

// Close flushes and closes the image. If ctx ends first, the client finishes in the background.
func (i *Image) Close(ctx context.Context) error {
	if i.closed.Swap(true) {
		return nil
	}
	return i.image.Close(ctx)
}
