package client

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
	"tidemark/internal/proto/clientproto"
)

// Directory is a handle for a directory. Its operations are safe (durable) when they return.
type Directory struct{ dir *gateway.Directory }

// Close releases the handle. Images that were opened through it stay open.
func (d *Directory) Close() { d.dir.Close() }

// Check waits until an owner serves the directory and the client has recovered. It reports an eviction once.
func (d *Directory) Check(ctx context.Context) error { return d.dir.Check(ctx) }

// Size returns the size of an image in bytes.
func (d *Directory) Size(ctx context.Context, image string) (uint64, error) {
	found, err := d.dir.Lookup(ctx, image, "")
	return found.Size, err
}

// Create creates an empty image. Its size is a multiple of 512 bytes.
func (d *Directory) Create(ctx context.Context, image string, size uint64) error {
	return d.operate(ctx, events.ImageCreated{Name: image, Size: size}, image)
}

// Resize changes the size of an image. It shrinks an image only with allowShrink, and not while a client has it open.
// Clients that have it open see a larger size when they reopen it.
func (d *Directory) Resize(ctx context.Context, image string, size uint64, allowShrink bool) error {
	found, err := d.find(ctx, image)
	switch {
	case err != nil:
		return err
	case allowShrink:
		return d.dir.Operate(ctx, events.ImageResized{Image: found.Image, Size: size})
	case size < found.Size:
		return fault.New(fault.Busy, "image %q would shrink from %d to %d bytes and lose what lies beyond", image, found.Size, size)
	}
	return d.dir.Operate(ctx, events.ImageResized{Image: found.Image, Size: size}, found.Version)
}

// Rename replaces a name of an image by an unused one.
func (d *Directory) Rename(ctx context.Context, image, to string) error {
	return d.onImage(ctx, image, to, func(id events.ImageID) events.Event { return events.ImageRenamed{Image: id, From: image, To: to} })
}

// Link gives an image an additional name.
func (d *Directory) Link(ctx context.Context, image, name string) error {
	return d.onImage(ctx, image, name, func(id events.ImageID) events.Event { return events.ImageLinked{Image: id, Name: name} })
}

// Remove removes a name, and with the last name the image. That is refused while other clients have the image open. If
// only this client has, the image remains as NAME.orphan-NUMBER until it is closed.
func (d *Directory) Remove(ctx context.Context, image string) error {
	return d.onImage(ctx, image, image, func(id events.ImageID) events.Event { return events.ImageUnlinked{Image: id, Name: image} })
}

// Snapshot takes a snapshot of an image. It contains all writes that any client has answered.
func (d *Directory) Snapshot(ctx context.Context, image, name string) error {
	return d.onImage(ctx, image, name, func(id events.ImageID) events.Event {
		return events.SnapshotsCreated{Name: name, Images: []events.ImageID{id}}
	})
}

// SnapshotAll takes a snapshot of all images at one position.
func (d *Directory) SnapshotAll(ctx context.Context, name string) error {
	return d.operate(ctx, events.SnapshotsCreated{Name: name, Group: true}, name)
}

// find looks an image up. It reports an eviction first, because that may be why the image is missing.
func (d *Directory) find(ctx context.Context, image string) (clientproto.Description, error) {
	if err := d.Check(ctx); err != nil {
		return clientproto.Description{}, err
	}
	return d.dir.Lookup(ctx, image, "")
}

func (d *Directory) onImage(ctx context.Context, image, name string, intent func(events.ImageID) events.Event) error {
	found, err := d.find(ctx, image)
	if err != nil {
		return err
	}
	return d.operate(ctx, intent(found.Image), name)
}

func (d *Directory) operate(ctx context.Context, intent events.Event, names ...string) error {
	for _, name := range names {
		if err := events.CheckName(name); err != nil {
			return fault.New(fault.Usage, "%w", err)
		}
	}
	return d.dir.Operate(ctx, intent)
}
