package ops

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// This file supports directories with a copy at release 0.1.0, which cannot read the entries of jobs.

// FlattenWithoutJob flattens a clone in a single operation, for a directory with a copy that cannot read the entries of
// jobs. If the directory closes during the copying, the next opening only detaches the clone from its parent.
func (o *Images) FlattenWithoutJob(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) error {
	w := o.runner.writer
	disks := o.runner.copy.Dir.Service.Space
	var id events.ImageID
	op := Operation{Isolation: Shared, Work: func(ctx context.Context) (err error) {
		defer func() {
			if err != nil && ctx.Err() == nil {
				o.store.Compactor().AbandonPull(id)
			}
		}()
		total := uint64(0)
		for {
			if err := w.AwaitBackgroundSpace(ctx, disks, store.StepBytes, context.Context.Err); err != nil {
				return err
			}
			if err := w.AwaitSpace(ctx, diskspace.Data); err != nil {
				return err
			}
			disks.Wrote(store.StepBytes)
			left, err := o.store.Compactor().Pull(ctx, id)
			if fault.CodeOf(err) == fault.NotReady {
				return nil // a follower is copying the layers; compaction finishes the work afterwards
			}
			if err != nil || left == 0 {
				return err
			}
			total = max(total, left)
			progress(rpc.Progress{Objects: total - left, ObjectsTotal: total})
		}
	}}
	return o.runner.OnImage(ctx, op, r.Image, func(image *store.Image) (events.Event, error) {
		id = image.ID()
		return events.ImageFlattened{Image: id}, nil
	})
}
