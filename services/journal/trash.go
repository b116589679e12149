package journal

import (
	"context"
	"errors"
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
)

const (
	// restoringSuffix ends the name of an image until all of its content is there.
	restoringSuffix = ".restoring"
	// restorers is how many ranges of an image are restored at once, and restoredRange how long each is.
	restorers     = 4
	restoredRange = 32 << 20
)

// tendTrash answers for the images that were removed while this site followed another, and that are
// kept, until ctx ends.
func (l *life) tendTrash(ctx context.Context) error {
	d := l.res
	trash := host.NewTrash(l.copy(), d.dir.Folder(), d.dir.Damage())
	restorer := newRestorer(l)
	restore := rpc.OnLong(api.HostSubject(d.dir.ID, api.TrashRestore),
		func(ctx context.Context, r api.TrashRestoreRequest, tell func(rpc.Progress)) (api.Image, error) {
			if err := restorer.restore(ctx, restorer.find(trash, r), r.NewName, tell); err != nil {
				return api.Image{}, d.refuse(err)
			}
			return l.copy().Image(r.NewName)
		})
	stop, err := d.dir.Serve(ctx, append(trash.Handlers(), restore)...)
	if err != nil {
		return err
	}
	defer stop()
	trash.Run(ctx)
	return nil
}

// removed is an image that was removed, from this directory or from another, and is kept.
type removed struct {
	info func(ctx context.Context) (api.RemovedImage, error)
	read func(ctx context.Context, offset, end uint64) (api.TrashPiece, error)
}

// askHolder asks who holds another directory of the site.
func askHolder[Reply any](ctx context.Context, r *restorer, id events.DirectoryID, request string, body any) (Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	subject := api.HostSubject(events.DirectoryID(events.Token(string(id))), request) // a wildcard would ask everybody
	return rpc.Call[Reply](ctx, r.bus.Conn(), subject, body)
}

// restorer makes images of those that were removed.
type restorer struct {
	timeout time.Duration // Timeouts.TrashRead
	here    events.DirectoryID
	bus     *bus.Bus
	replica *store.Store
	images  *imageOperations
	use     useImage
	ready   func() error // why the directory takes no requests
}

func newRestorer(l *life) *restorer {
	return &restorer{
		here: l.Dir.ID, bus: l.res.deps.Bus, replica: l.Replica, images: l.images, use: l.use, ready: l.state.checkServing,
		timeout: l.timeouts().TrashRead,
	}
}

// find looks for what is to be restored: here, or at who holds the directory that it was in.
func (r *restorer) find(trash *host.Trash, asked api.TrashRestoreRequest) removed {
	if asked.From == r.here {
		return removed{
			func(context.Context) (api.RemovedImage, error) { return trash.Info(asked.Image) },
			func(_ context.Context, offset, end uint64) (api.TrashPiece, error) {
				return trash.Read(api.TrashReadRequest{Image: asked.Image, Offset: offset, End: end})
			},
		}
	}
	return removed{
		func(ctx context.Context) (api.RemovedImage, error) {
			return askHolder[api.RemovedImage](ctx, r, asked.From, api.TrashInfo, api.ImageRequest{Image: asked.Image})
		},
		func(ctx context.Context, offset, end uint64) (api.TrashPiece, error) {
			return askHolder[api.TrashPiece](ctx, r, asked.From, api.TrashRead, api.TrashReadRequest{Image: asked.Image, Offset: offset, End: end})
		},
	}
}

// restore makes an image with the content of one that was removed. It has its name when it is whole.
func (r *restorer) restore(ctx context.Context, from removed, name string, tell func(rpc.Progress)) error {
	if err := r.ready(); err != nil {
		return err
	}
	if err := checkName(name); err != nil {
		return err
	}
	if _, there := r.replica.Lookup(name); there {
		return fault.New(fault.Exists, "image %q exists", name)
	}
	info, err := from.info(ctx)
	if err != nil {
		return err
	}
	making := events.DeriveName(name, restoringSuffix)
	if _, there := r.replica.Lookup(making); there {
		return fault.New(fault.Exists, "image %q exists: another restore is under way, or was broken off; if it was, remove that image first", making)
	}
	if err := r.images.create(ctx, api.ImageCreateRequest{Image: making, Size: info.Size, ObjectSize: info.ObjectSize}); err != nil {
		return err
	}
	for key, value := range info.Metadata {
		err = errors.Join(err, r.images.setMetadata(ctx, api.MetadataRequest{Image: making, Key: key, Value: value}))
	}
	if err == nil {
		err = r.fill(ctx, from, making, info, tell)
	}
	if err == nil {
		err = r.images.rename(ctx, api.ImageNameRequest{Image: making, NewName: name})
	}
	if err != nil {
		return errors.Join(err, r.images.remove(context.WithoutCancel(ctx), api.ImageRequest{Image: making}))
	}
	return nil
}

// fill writes the content of an image that was removed to a new one, as a client would.
func (r *restorer) fill(ctx context.Context, from removed, name string, info api.RemovedImage, tell func(rpc.Progress)) (err error) {
	image, err := imageOf(r.replica, name)
	if err != nil {
		return err
	}
	s, err := r.use(ctx, image, name, false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close(ctx)) }() // all is safe then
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
					tell(rpc.Progress{Objects: copied.Add(bytes) / info.ObjectSize, ObjectsTotal: info.Size / info.ObjectSize})
				})
				if err != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}

// copy writes a range of an image that was removed to the same place of the session's. passed is told how
// much of it is behind.
func (from removed) copyTo(ctx context.Context, s *session, offset, end uint64, passed func(bytes uint64)) error {
	for offset < end {
		piece, err := from.read(ctx, offset, end)
		if err != nil {
			return err
		}
		if piece.Next <= offset || piece.Next > end {
			return fault.New(fault.Corrupt, "what is kept of the image has nothing behind byte %d", offset)
		}
		written := make(chan error, 1)
		s.Write(ctx, piece.Data, piece.Offset, false, func(err error) { written <- err })
		if err := <-written; err != nil {
			return err
		}
		passed(piece.Next - offset)
		offset = piece.Next
	}
	return nil
}
