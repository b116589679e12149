package journal

import (
	"context"
	"errors"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/fill"
	"tidemark/internal/feature/parcel"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/export"
	"tidemark/services/journal/internal/ops"
)

// fillOperationsMax bounds the operations of restores and clones in the directory's queue, which must keep room for others.
const fillOperationsMax = ops.QueueMax / 8

// newFiller returns the filler that creates images and writes their content for restores and clones. od.operations must
// already exist. With several masters, the filler tries to send the content as a parcel, past the journal.
func (od *openDirectory) newFiller() *fill.Filler {
	parcels := parcel.Sender{Conn: od.res.deps.Bus.Conn(), Directory: od.Dir.ID, GaveUp: func(cause error) {
		od.Dir.Log.Warn("an image is restored again, through the journal", "error", cause)
	}}
	return &fill.Filler{
		Images:         od.images,
		RemoveSnapshot: od.snapshots.Remove,
		Bypass: func(ctx context.Context, image string, write func(context.Context, nbd.Device) error) (bool, error) {
			if !od.res.copies.severalMasters() { // the users of an external server may not allow the request yet
				return false, nil
			}
			return parcels.Fill(ctx, image, write)
		},
		Operate: make(queueShare, fillOperationsMax).operate,
		// Removals have their own share, because the other operations may be waiting for the space that a removal frees.
		Free: make(queueShare, 1).operate,
		Find: func(ctx context.Context, image string) (*store.Image, error) {
			if err := od.operations.AwaitSettled(ctx); err != nil {
				return nil, err
			}
			return ops.FindImage(od.Store, image)
		},
		Open: func(ctx context.Context, image *store.Image) (nbd.Device, error) {
			return od.openToFill(ctx, image, image.Name(), false)
		},
	}
}

// newParcels returns the part that handles parcels at the directory's owner. It may be called before od.operations
// exists, because the part uses od.operations only when it serves a request.
func (od *openDirectory) newParcels() *parcel.Owner {
	return parcel.NewOwner(parcel.Config{
		Copy: od.Copy, Synchronous: od.syncMirror.Enabled,
		Masters: func() int {
			current, _ := od.res.copies.cluster()
			return current.masters
		},
		IsTemporary: func(name string) bool { return strings.HasSuffix(name, api.ImportSuffix) || repo.IsDraft(name) },
		Operate: func(ctx context.Context, intend func() (events.Event, error), ended func()) error {
			_, err := od.operations.Run(ctx, ops.Operation{Isolation: ops.Exclusive, Intend: intend, OnEnd: ended})
			return err
		},
	})
}

// queueShare is a part of the queue of operations. It has an element for each operation under way.
type queueShare chan struct{}

// operate calls f, which runs an operation, as soon as fewer than cap(s) other calls are under way. While f fails
// because the directory's queue of operations is full, operate repeats f with a backoff.
func (s queueShare) operate(ctx context.Context, f func() error) error {
	select {
	case s <- struct{}{}:
		defer func() { <-s }()
	case <-ctx.Done():
		return ctx.Err()
	}
	backoff := wait.Backoff{First: 10 * time.Millisecond, Max: time.Second}
	for {
		err := f()
		if !errors.Is(err, ops.ErrQueueFull) || !wait.Sleep(ctx, backoff.Next()) {
			return err
		}
	}
}

// openToFill is openSession for a restore, a clone or an import, whose writes are background work.
func (od *openDirectory) openToFill(ctx context.Context, image *store.Image, name string, readOnly bool) (*export.Session, error) {
	endBackground := od.writer.BeginBackground(image.ID())
	return od.openSessionWith(ctx, image, name, readOnly, endBackground)
}

// isImport reports whether a client opens an image to import it. Both the client's name and the image's must show that,
// because a user may have chosen either one.
func isImport(client, image string) bool {
	return strings.HasPrefix(client, api.ImportClientPrefix) && strings.HasSuffix(image, api.ImportSuffix)
}
