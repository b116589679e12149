package serve

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"tidemark/internal/base/wait"
)

const (
	// fetchesMax is how many objects the background fetches at a time. The rest of the link is for guests.
	fetchesMax = 2
	// The background leaves a tenth of the scratch folder's disk to guests' writes, or guestBytesMax.
	guestShare, guestBytesMax = 10, 64 << 30
	fetchRetryInterval        = time.Minute
)

var errNoRoom = errors.New("the rest of the scratch folder's disk is left to guests")

// fetcher copies pinned backups into the scratch folder, because nothing keeps a prune from removing them.
type fetcher struct {
	objects *objects
	free    func(folder string) (free, total uint64, err error)
	log     *slog.Logger
	turn    *semaphore.Weighted // of one
}

// run copies all objects of the backup m into the local scratch folder, so that the guests that run on it survive its
// removal from the repository. It retries after failures, and returns when the copy is complete or ctx ends. Only one
// backup is copied at a time.
func (f fetcher) run(ctx context.Context, m *moment) {
	log := f.log.With("directory", m.backup.Directory, "backup", m.backup.ID)
	log.Info("the scratch folder is pinned to a backup: no schedule or command may remove that until it is fetched",
		"folder", m.scratch.folderOf(m.backup.Directory))
	for f.turn.Acquire(ctx, 1) == nil {
		err := f.fetch(ctx, m)
		f.turn.Release(1)
		if err == nil {
			log.Info("the backup is fetched, and no longer needs the repository")
			return
		}
		if ctx.Err() == nil {
			log.Warn("a part of the backup is not fetched", "error", err)
		}
		wait.Sleep(ctx, fetchRetryInterval)
	}
}

// fetch copies those objects of the backup m that the local scratch folder lacks. It goes on after an object that is
// missing or damaged, so that all other objects are saved. It stops at any other error.
func (f fetcher) fetch(ctx context.Context, m *moment) (failed error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var group errgroup.Group
	group.SetLimit(fetchesMax)
	startFetch := func(ref reference) {
		if ctx.Err() != nil || m.scratch.has(ref.name) {
			return
		}
		group.Go(func() error {
			err := f.keep(ctx, ref)
			if err != nil && !isLost(err) {
				stop(err)
			}
			return err
		})
	}
	for _, image := range m.images {
		err := image.eachObject(ctx, startFetch)
		failed = cmp.Or(failed, err)
	}
	lost := group.Wait()
	return cmp.Or(context.Cause(ctx), failed, lost)
}

// keep copies an object from the repository into the scratch folder. It fails with errNoRoom if that would use the disk
// space that is reserved for guests' writes.
func (f fetcher) keep(ctx context.Context, ref reference) error {
	free, total, err := f.free(f.objects.scratch.folder)
	if err != nil {
		return err
	}
	forGuests := min(total/guestShare, guestBytesMax)
	if free < forGuests+inFlightBytes {
		return errNoRoom
	}
	return f.objects.keep(ctx, ref)
}
