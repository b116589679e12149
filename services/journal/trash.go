package journal

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/clones"
	"tidemark/services/journal/internal/export"
	"tidemark/services/journal/internal/ops"
)

const (
	// restoringSuffix is appended to the name of an image until its content is complete.
	restoringSuffix = ".restoring"
	// restorers is how many ranges of an image are restored concurrently, and restoredRange the size of each.
	restorers     = 4
	restoredRange = 32 << 20
)

// serveTrash serves requests about the trash until ctx ends. The trash retains the images that were removed while this
// site was a replica.
func (od *openDirectory) serveTrash(ctx context.Context) error {
	d := od.res
	trash := host.NewTrash(od.catalog(), d.dir.Folder(), d.dir.Damage())
	restorer := newRestorer(od)
	restore := rpc.OnLong(api.HostSubject(d.dir.ID, api.TrashRestore),
		func(ctx context.Context, r api.TrashRestoreRequest, progress func(rpc.Progress)) (api.Image, error) {
			if err := restorer.restore(ctx, restorer.find(trash, r), r.NewName, progress); err != nil {
				return api.Image{}, d.wrapWithDirectory(err)
			}
			return od.catalog().Image(r.NewName)
		})
	stop, err := d.dir.Serve(ctx, append(trash.Handlers(), restore)...)
	if err != nil {
		return err
	}
	defer stop()
	trash.Run(ctx)
	return nil
}

// trashedImage reads an image in the trash of this directory or of another one.
type trashedImage struct {
	info func(ctx context.Context) (api.RemovedImage, error)
	read func(ctx context.Context, offset, end uint64) (api.TrashPiece, error)
}

// callHost sends a request to the host of another directory of the site.
func callHost[Reply any](ctx context.Context, r *restorer, id events.DirectoryID, request string, body any) (Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	subject := api.HostSubject(events.DirectoryID(events.Token(string(id))), request) // a wildcard would reach every directory
	return rpc.Call[Reply](ctx, r.bus.Conn(), subject, body)
}

// restorer restores images from the trash.
type restorer struct {
	timeout      time.Duration // Timeouts.TrashRead
	here         events.DirectoryID
	bus          *bus.Bus
	store        *store.Store
	images       *ops.Images
	snapshots    *ops.Snapshots
	operations   *ops.Runner
	open         export.OpenFunc
	checkServing func() error // returns why the directory serves no requests
}

func newRestorer(od *openDirectory) *restorer {
	return &restorer{
		here: od.Dir.ID, bus: od.res.deps.Bus, store: od.Store, images: od.images, open: od.openToFill, checkServing: od.state.checkServing,
		snapshots: od.snapshots, operations: od.operations, timeout: od.timeouts().TrashRead,
	}
}

// find returns the image to restore, from this directory's trash or through the host of the directory that it was in.
func (r *restorer) find(trash *host.Trash, req api.TrashRestoreRequest) trashedImage {
	if req.From == r.here {
		return trashedImage{
			func(context.Context) (api.RemovedImage, error) { return trash.Info(req.Image) },
			func(ctx context.Context, offset, end uint64) (api.TrashPiece, error) {
				return trash.Read(ctx, api.TrashReadRequest{Image: req.Image, Offset: offset, End: end})
			},
		}
	}
	return trashedImage{
		func(ctx context.Context) (api.RemovedImage, error) {
			return callHost[api.RemovedImage](ctx, r, req.From, api.TrashInfo, api.ImageRequest{Image: req.Image})
		},
		func(ctx context.Context, offset, end uint64) (api.TrashPiece, error) {
			return callHost[api.TrashPiece](ctx, r, req.From, api.TrashRead, api.TrashReadRequest{Image: req.Image, Offset: offset, End: end})
		},
	}
}

// restore creates an image with the content of a trashed one, under a temporary name until it is complete.
func (r *restorer) restore(ctx context.Context, from trashedImage, name string, progress func(rpc.Progress)) error {
	if err := r.checkServing(); err != nil {
		return err
	}
	if err := ops.CheckName(name); err != nil {
		return err
	}
	if _, exists := r.store.Lookup(name); exists {
		return fault.New(fault.Exists, "image %q exists", name)
	}
	info, err := from.info(ctx)
	if err != nil {
		return err
	}
	tempName := events.DeriveName(name, restoringSuffix)
	if _, exists := r.store.Lookup(tempName); exists {
		return fault.New(fault.Exists, "image %q exists: another restore is under way, or was interrupted; in that case, remove that image first", tempName)
	}
	if err := r.images.Create(ctx, api.ImageCreateRequest{Image: tempName, Size: info.Size, ObjectSize: info.ObjectSize}); err != nil {
		return err
	}
	image, err := ops.FindImage(r.store, tempName)
	if err != nil {
		return err
	}
	uuid := r.store.Identity().ImageUUID(image.ID()) // another image may get the temporary name meanwhile
	for key, value := range info.Metadata {
		err = errors.Join(err, r.images.SetMetadata(ctx, api.MetadataRequest{Image: uuid, Key: key, Value: value}))
	}
	if err == nil {
		err = r.fill(ctx, from, image, info, progress)
	}
	if err != nil {
		return errors.Join(err, r.remove(context.WithoutCancel(ctx), uuid))
	}
	return r.finish(ctx, uuid, tempName, name)
}

// finish gives a complete image its name. If a snapshot prevents that, the image stays.
func (r *restorer) finish(ctx context.Context, uuid, tempName, name string) error {
	if err := clones.RemoveSnapshots(ctx, r.store, r.operations, r.snapshots, uuid); err != nil {
		return fmt.Errorf("%w; the whole image is in %s, but its snapshots may have only a part: "+
			"free them with `snap unprotect` and `snap remove`, then use `image rename`", err, tempName)
	}
	if err := r.images.Rename(ctx, api.ImageNameRequest{Image: uuid, NewName: name}); err != nil {
		if ctx.Err() != nil { // the rename may still be logged
			return err
		}
		return errors.Join(err, r.remove(context.WithoutCancel(ctx), uuid))
	}
	return nil
}

// remove removes the image of a restore that has failed.
func (r *restorer) remove(ctx context.Context, uuid string) error {
	if err := clones.RemoveSnapshots(ctx, r.store, r.operations, r.snapshots, uuid); err != nil {
		return err
	}
	return r.images.Remove(ctx, api.ImageRequest{Image: uuid})
}

// fill writes the content of a trashed image to a new image, as a client would.
func (r *restorer) fill(ctx context.Context, from trashedImage, image *store.Image, info api.RemovedImage, progress func(rpc.Progress)) (err error) {
	s, err := r.open(ctx, image, image.Name(), false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close(ctx)) }() // Close makes the writes safe
	var next, copied atomic.Uint64
	group, inner := errgroup.WithContext(ctx)
	for range restorers {
		group.Go(func() error {
			for {
				end := next.Add(restoredRange)
				if end-restoredRange >= info.Size {
					return nil
				}
				err := from.copyTo(inner, s, end-restoredRange, min(end, info.Size), func(bytes uint64) {
					progress(rpc.Progress{Objects: copied.Add(bytes) / info.ObjectSize, ObjectsTotal: info.Size / info.ObjectSize})
				})
				if err != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}

// copyTo writes a range of the image to the same range of a session's image, and calls advanced after each piece.
func (from trashedImage) copyTo(ctx context.Context, s *export.Session, offset, end uint64, advanced func(bytes uint64)) error {
	for offset < end {
		piece, err := from.read(ctx, offset, end)
		if err != nil {
			return err
		}
		if piece.Next <= offset || piece.Next > end {
			return fault.New(fault.Corrupt, "the image in the trash has no data after byte %d", offset)
		}
		written := make(chan error, 1)
		s.Write(ctx, piece.Data, piece.Offset, false, func(err error) { written <- err })
		if err := <-written; err != nil {
			return err
		}
		advanced(piece.Next - offset)
		offset = piece.Next
	}
	return nil
}
