package journal

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/jobs"
	"tidemark/services/journal/internal/ops"
)

// runOffline runs the applier while work runs, without serving requests, and then closes the directory. work does not
// get the context that ends with the applier: it must fail with the applier's error, whose code matters, and not with a
// cancellation.
func (l *openDirectory) runOffline(ctx context.Context, work func() error) error {
	err := l.Tail.While(ctx, func(context.Context) error { return work() })
	return errors.Join(err, l.close())
}

// demote opens the directory without serving requests, claims a tag that leaves it without a primary, and closes it. A
// directory that is already demoted stays so.
//
// If the copy is unreadable, the directory is released without that tag, so that it can be resynced from another site.
// That site can only be promoted by force, because no journal ends with a demotion.
func (d *directory) demote(ctx context.Context) (events.Mark, error) {
	l, err := d.open(ctx, events.TagDemoted)
	if fault.CodeOf(err) == fault.Corrupt {
		d.dir.Log.Warn("demoted without a word of it in the journal, because the copy here cannot be read", "error", err)
		d.dir.Note(events.Failed, err.Error())
		// A primary accepts no resync request, so any request that the replayer finds was made because of this damage.
		if _, err := store.NoteDamage(d.deps.FS, d.dir.Folder(), 0); err != nil {
			d.dir.Log.Warn("a resync that is asked for at once may have to be asked for again", "error", err)
		}
		return events.Mark{}, nil
	}
	if err != nil {
		return events.Mark{}, err
	}
	var mark events.Mark
	err = l.runOffline(ctx, func() error {
		defer func() { mark = l.Tail.Marks().Applied }()
		if err := l.catchUp(ctx); err != nil {
			return err
		}
		if tag := l.Replica.Tag(); tag != nil && tag.Reason == events.TagDemoted {
			return nil
		}
		if err := l.finishOperations(ctx); err != nil {
			return err
		}
		if err := l.claimTag(ctx, events.TagDemoted); err != nil {
			return err
		}
		err := l.Tail.Drain(ctx)
		jobs.PublishEvents(l.Copy) // no other site publishes events for this site's entries
		l.SendHead(l.amendHead)    // followers are waiting for the demotion
		return err
	})
	return mark, err
}

// countImages returns the number of images at the end of the log, including the conflict images that a resync has
// retained here.
func (d *directory) countImages(ctx context.Context) (images int, err error) {
	l, err := d.open(ctx, events.TagDemoted)
	if err != nil {
		return 0, err
	}
	err = l.runOffline(ctx, func() error {
		if err := l.CatchUp(ctx); err != nil {
			return err
		}
		kept := host.OpenConflicts(d.deps.FS, d.dir.Folder(), d.dir.Log)
		images = len(l.Replica.Images()) + len(kept.Names())
		return kept.Close()
	})
	return images, err
}

// finishOperations finishes the operations that an earlier opening left unfinished, under a tag of its own, so that the
// next primary inherits none.
func (l *openDirectory) finishOperations(ctx context.Context) error {
	if len(l.Replica.Unfinished()) == 0 && !l.lostSafeEntries() {
		return nil
	}
	if err := l.claimTag(ctx, events.TagOpened); err != nil {
		return err
	}
	if err := l.Tail.Drain(ctx); err != nil {
		return err
	}
	group, inner := errgroup.WithContext(ctx)
	writing, stop := context.WithCancel(inner)
	group.Go(func() error { return l.writer.Run(writing) })
	group.Go(func() error {
		defer stop()
		return ops.NewRunner(inner, l.Copy, l.writer, ops.Hooks{Allow: l.checks.Allow}).Recover(inner)
	})
	return group.Wait()
}

// recallLeases makes clients deliver their cached writes, and cache no more until release is called. A client that is
// away keeps its lease, and delivers to the next primary.
func (d *directory) recallLeases(ctx context.Context) (release func()) {
	l, err := d.current()
	if err != nil {
		return func() {}
	}
	release, err = l.clientServer.RecallConnected(ctx)
	if err != nil {
		d.dir.Log.Warn("the directory is let go of without all that clients have answered", "error", err)
		return func() {}
	}
	return release
}
