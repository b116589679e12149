package ops

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// Rollback returns an image, or each image that has the snapshot, to the content of a snapshot. No client may have them open for writing.
func (o *Snapshots) Rollback(ctx context.Context, r api.SnapRequest) error {
	op := Operation{Isolation: Exclusive, Destroys: true, Frees: true}
	if r.Image == "" {
		return o.rollBackAll(ctx, r.Snapshot, op)
	}
	_, err := o.onSnapshots(ctx, r, op, func(image *store.Image, s *store.Snapshot) (events.Event, error) {
		return events.SnapshotRolledBack{Image: image.ID(), Snapshot: s.ID()}, nil
	})
	return err
}

// rollBackAll keeps the lock, and the writer paused, from its check to the last image, so that no client gets in between.
func (o *Snapshots) rollBackAll(ctx context.Context, snapshot string, step Operation) error {
	var intent events.Event
	step.paused, step.OfJob = true, true
	step.Intend = func() (events.Event, error) { return intent, nil }

	last, resume := step, func() {}
	last.OnEnd = func() { resume() }
	last.first = func() error {
		if err := o.runner.writer.Pause(); err != nil {
			return err
		}
		resume = o.runner.writer.Resume
		intents, err := o.checkRollbacks(snapshot)
		if err != nil {
			return err
		}
		for _, intent = range intents[1:] {
			if _, err := o.runner.Execute(step); err != nil {
				return err
			}
		}
		intent = intents[0]
		return nil
	}
	_, err := o.runner.Run(ctx, last)
	return err
}

// checkRollbacks returns an intent for each image that has a snapshot, and fails unless all are allowed. The writer must be paused.
func (o *Snapshots) checkRollbacks(snapshot string) (intents []events.Event, _ error) {
	if err := o.runner.copy.Applier.Drain(o.runner.ctx); err != nil {
		return nil, err
	}
	names, err := o.imagesWithSnapshot(o.runner.ctx, snapshot)
	for _, name := range names {
		image, err := FindImage(o.store, name)
		if err != nil {
			return nil, err
		}
		if image.Info().Local() {
			return nil, o.local.ErrLocal(image)
		}
		s, _ := image.Snapshot(snapshot)
		intent := events.SnapshotRolledBack{Image: image.ID(), Snapshot: s.ID()}
		if err := o.checks.Allow(intent); err != nil {
			return nil, fault.New(fault.CodeOf(err), "no image was rolled back: %s: %w", name, err)
		}
		intents = append(intents, intent)
	}
	return intents, err
}
