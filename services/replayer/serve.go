package replayer

import (
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// handlers answer the requests about the directory's images while its copy is open.
func (f *follower) handlers(own *ownCopy) []rpc.Handler {
	images := own.Catalog()
	images.ReadOnly = true
	images.Journal = &host.Journal{Log: own.Journal, Info: api.Journal{Durability: f.dir.Service.Durability}, Condition: f.standing.journalState}
	source := own.Source(own.complete)
	source.FullDisk = f.standing.fullDisk
	verify := rpc.OnLong(api.HostSubject(f.dir.ID, api.MirrorVerify),
		func(ctx context.Context, r api.VerifyRequest, tell func(rpc.Progress)) (api.Verified, error) {
			return f.verifier.verify(ctx, own, r, tell)
		})
	return slices.Concat(images.Handlers(), images.Refusals(), own.Past.Handlers(images), source.Handlers(), own.Reports().Handlers(), []rpc.Handler{verify})
}

// Directory implements [host.Held].
func (f *follower) Directory() *host.Directory { return f.dir.Directory }

// Served implements [host.Held]. A copy whose first sync has not ended is not served: it
// is no disk that ever was.
func (f *follower) Served() (*store.Store, error) {
	own, err := f.served()
	if err != nil {
		return nil, err
	}
	return own.Replica, nil
}

func (f *follower) served() (*ownCopy, error) {
	own := f.standing.copy()
	switch {
	case own != nil && !own.Replica.Complete():
		err := fault.New(fault.NotReady, "the replica of %s here is not complete yet: its first sync has not ended", f.dir.Name)
		return nil, errors.Join(err, nbd.ErrWithheld)
	case own == nil || !own.complete():
		return nil, fault.New(fault.NotReady, "the replica of %s here is not open yet", f.dir.Name)
	}
	return own, nil
}

// Kept implements [host.Held].
func (f *follower) Kept() *host.Conflicts {
	if own := f.standing.copy(); own != nil {
		return own.Conflicts
	}
	return nil
}

// Export implements [host.Held].
func (f *follower) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	f.awaitOpen(ctx)
	own, err := f.served()
	if err != nil {
		return nil, err
	}
	return host.OpenReadOnly(own.Replica, name, own.Ended(), func() {})
}

// tendTrash keeps the images that the primary removes for as long as the directory's settings say, and
// answers for them, until ctx ends.
func (f *follower) tendTrash(ctx context.Context, own *ownCopy) error {
	trash := host.NewTrash(own.Catalog(), f.dir.Folder(), f.dir.Damage())
	trash.Keep = func() (time.Duration, <-chan struct{}) {
		changed := f.dir.configured.changes()
		return f.dir.settings().KeepRemoved, changed
	}
	restore := rpc.On(api.HostSubject(f.dir.ID, api.TrashRestore), func(context.Context, api.TrashRestoreRequest) (api.Image, error) {
		return api.Image{}, fault.New(fault.NotPrimary, "directory %s is not primary at this site: promote it, or restore the image in a directory that is", f.dir.Name)
	})
	stop, err := f.dir.Serve(ctx, append(trash.Handlers(), restore)...)
	if err != nil {
		return err
	}
	defer stop()
	select {
	case <-f.dir.configured.Loaded(): // else nothing would seem to be kept
		trash.Run(ctx)
	case <-ctx.Done():
	}
	return nil
}
