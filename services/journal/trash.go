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
	"tidemark/internal/feature/fill"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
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
	trash := host.NewTrash(od.catalog(), od.Ages, d.dir.Folder(), d.dir.Damage())
	restorer := newRestorer(od)
	restore := api.TrashRestore.HandleLong(d.dir.ID,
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

// host returns the target for the host of another directory of the site.
func (r *restorer) host(id events.DirectoryID) api.Target {
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		ctx, cancel := context.WithTimeout(ctx, r.timeout)
		defer cancel()
		// The ID comes from a request, and becomes part of a subject. Unescaped, a wildcard in it would reach every
		// directory.
		token := events.Token(string(id))
		return api.ToHost(r.bus.Conn(), events.DirectoryID(token)).Send(ctx, call)
	})
}

// restorer restores images from the trash.
type restorer struct {
	timeout      time.Duration // Timeouts.TrashRead
	here         events.DirectoryID
	bus          *bus.Bus
	store        *store.Store
	filler       *fill.Filler
	opening      context.Context //nolint:containedctx // a cleanup outlasts its request
	checkServing func() error    // returns why the directory serves no requests
}

func newRestorer(od *openDirectory) *restorer {
	return &restorer{
		here: od.Dir.ID, bus: od.res.deps.Bus, store: od.Store, filler: od.filler, checkServing: od.state.checkServing,
		opening: od.operations.Context(), timeout: od.timeouts().TrashRead,
	}
}

// find returns the image to restore, from this directory's trash or through the host of the directory that it was in.
func (r *restorer) find(trash *host.Trash, req api.TrashRestoreRequest) trashedImage {
	if req.From == r.here {
		return trashedImage{
			info: func(context.Context) (api.RemovedImage, error) { return trash.Info(req.Image) },
			read: func(ctx context.Context, offset, end uint64) (api.TrashPiece, error) {
				return trash.Read(ctx, api.TrashReadRequest{Image: req.Image, Offset: offset, End: end})
			},
		}
	}
	return trashedImage{
		info: func(ctx context.Context) (api.RemovedImage, error) {
			return api.TrashInfo.Call(ctx, r.host(req.From), api.ImageRequest{Image: req.Image})
		},
		read: func(ctx context.Context, offset, end uint64) (api.TrashPiece, error) {
			return api.TrashRead.Call(ctx, r.host(req.From), api.TrashReadRequest{Image: req.Image, Offset: offset, End: end})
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
		return fault.New(fault.Exists,
			"image %q exists: another restore is under way, or was interrupted; in that case, remove that image first", tempName)
	}

	failure, err := r.filler.Run(ctx, r.opening, fill.Image{
		Names: []string{name}, Size: info.Size, ObjectSize: info.ObjectSize, Metadata: info.Metadata,
		Temporary: func(string) string { return tempName },
		Write:     func(ctx context.Context, to nbd.Device) error { return from.copyAll(ctx, to, info, progress) },
	})
	switch failure.Stage {
	case fill.RemovingSnapshots:
		return fmt.Errorf("%w; the whole image is in %s, but its snapshots may have only a part: "+
			"free them with `snap unprotect` and `snap remove`, then use `image rename`", err, tempName)
	case fill.Naming:
		return errors.Join(err, r.filler.Remove(r.opening, failure.UUID))
	default:
		return errors.Join(err, failure.Cleanup)
	}
}

// copyAll copies the content of an image in the trash to a device. Several goroutines work at once, and each takes the
// next range that is not yet taken.
func (from trashedImage) copyAll(ctx context.Context, to nbd.Device, info api.RemovedImage, progress func(rpc.Progress)) error {
	var next, copied atomic.Uint64
	advanced := func(bytes uint64) {
		progress(rpc.Progress{Objects: copied.Add(bytes) / info.ObjectSize, ObjectsTotal: info.Size / info.ObjectSize})
	}
	group, inner := errgroup.WithContext(ctx)
	for range restorers {
		group.Go(func() error {
			for {
				end := next.Add(restoredRange)
				start := end - restoredRange
				if start >= info.Size {
					return nil
				}
				if err := from.copyTo(inner, to, start, min(end, info.Size), advanced); err != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}

// copyTo writes a range of the image to the same range of a device, and calls advanced after each piece.
func (from trashedImage) copyTo(ctx context.Context, to nbd.Device, offset, end uint64, advanced func(bytes uint64)) error {
	for offset < end {
		piece, err := from.read(ctx, offset, end)
		if err != nil {
			return err
		}
		if piece.Next <= offset || piece.Next > end {
			return fault.New(fault.Corrupt, "the image in the trash has no data after byte %d", offset)
		}
		written := make(chan error, 1)
		to.Write(ctx, piece.Data, piece.Offset, false, func(err error) { written <- err })
		if err := <-written; err != nil {
			return err
		}
		advanced(piece.Next - offset)
		offset = piece.Next
	}
	return nil
}
