package journal

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// flatten copies into a clone what it still reads from its parent, and then cuts the
// two apart. That is a job, unless a copy is known that reads none: then it is one operation, whose copying ends
// with the life. The next one only cuts.
func (o *imageOperations) flatten(ctx context.Context, r api.ImageRequest, tell func(rpc.Progress)) error {
	w, disks := o.operations.writer, o.operations.copy.Dir.Service.Bus
	var id events.ImageID
	op := operation{isolation: sharing, work: func(ctx context.Context) (err error) {
		defer func() {
			if err != nil && ctx.Err() == nil {
				o.replica.Compactor().AbandonPull(id)
			}
		}()
		total := uint64(0)
		for {
			if err := w.AwaitBackgroundSpace(ctx, disks, store.StepBytes, context.Context.Err); err != nil {
				return err
			}
			if err := w.awaitRoom(ctx, diskspace.Data); err != nil {
				return err
			}
			disks.Wrote(store.StepBytes)
			left, err := o.replica.Compactor().Pull(ctx, id)
			if fault.CodeOf(err) == fault.NotReady {
				return nil // a follower copies the layers: compaction goes on when it has
			}
			if err != nil || left == 0 {
				return err
			}
			total = max(total, left)
			tell(rpc.Progress{Objects: total - left, ObjectsTotal: total})
		}
	}}
	_, err := o.operations.onImage(ctx, op, r.Image, func(image *store.Image) (events.Event, error) {
		id = image.ID()
		return events.ImageFlattened{Image: id}, nil
	})
	return err
}
