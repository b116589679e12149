package mirror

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
	"tidemark/services/replayer/internal/follow"
)

// handlers returns the handlers for requests about the directory's images, which need an open copy.
func (f *Follower) handlers(own *follow.Copy) []rpc.Handler {
	images := own.Catalog()
	images.ReadOnly = true
	images.Journal = &host.Journal{Log: own.Journal, Info: api.Journal{Durability: f.Dir.Service.Durability}, Condition: f.Status.JournalCondition}
	source := own.Source(own.Consistent)
	source.FullDisk = f.Status.FullDisk
	verifyHandler := rpc.OnLong(api.HostSubject(f.Dir.ID, api.MirrorVerify),
		func(ctx context.Context, r api.VerifyRequest, progress func(rpc.Progress)) (api.Verified, error) {
			return f.Verifier.Verify(ctx, own, r, progress)
		})
	return slices.Concat(images.Handlers(), images.Refusals(), own.Past.Handlers(images), source.Handlers(), own.Reports().Handlers(), []rpc.Handler{verifyHandler})
}

// Directory implements [host.Held].
func (f *Follower) Directory() *host.Directory { return f.Dir.Directory }

// Served implements [host.Held]. A copy whose first sync has not ended is not served, because it is not consistent.
func (f *Follower) Served() (*store.Store, error) {
	own, err := f.ServedCopy()
	if err != nil {
		return nil, err
	}
	return own.Replica, nil
}

func (f *Follower) ServedCopy() (*follow.Copy, error) {
	own := f.Status.Copy()
	switch {
	case own != nil && !own.Replica.Complete():
		err := fault.New(fault.NotReady, "the replica of %s here is not complete yet: its first sync has not ended", f.Dir.Name)
		return nil, errors.Join(err, nbd.ErrWithheld)
	case own == nil || !own.Consistent():
		return nil, fault.New(fault.NotReady, "the replica of %s here is not open yet", f.Dir.Name)
	}
	return own, nil
}

// Kept implements [host.Held].
func (f *Follower) Kept() *host.Conflicts {
	if own := f.Status.Copy(); own != nil {
		return own.Conflicts
	}
	return nil
}

// Export implements [host.Held].
func (f *Follower) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	f.AwaitOpen(ctx)
	own, err := f.ServedCopy()
	if err != nil {
		return nil, err
	}
	return host.OpenReadOnly(own.Replica, name, own.Ended(), func() {})
}

// RunTrash retains the images that the primary removes for the configured time, and serves requests about them, until
// ctx ends.
func (f *Follower) RunTrash(ctx context.Context, own *follow.Copy) error {
	trash := host.NewTrash(own.Catalog(), f.Dir.Folder(), f.Dir.Damage())
	trash.Keep = func() (time.Duration, <-chan struct{}) {
		changed := f.Dir.Config.Changed()
		return f.Dir.Settings().KeepRemoved, changed
	}
	restore := rpc.On(api.HostSubject(f.Dir.ID, api.TrashRestore), func(context.Context, api.TrashRestoreRequest) (api.Image, error) {
		return api.Image{}, fault.New(fault.NotPrimary, "directory %s is not primary at this site: promote it, or restore the image in a directory that is", f.Dir.Name)
	})
	stop, err := f.Dir.Serve(ctx, append(trash.Handlers(), restore)...)
	if err != nil {
		return err
	}
	defer stop()
	select {
	case <-f.Dir.Config.Loaded(): // without the settings the retention would be zero
		trash.Run(ctx)
	case <-ctx.Done():
	}
	return nil
}
