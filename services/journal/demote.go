package journal

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/store"
)

// quietly runs the tail of a life that takes no requests while work does, and then closes the life. The
// context that ends with the tail is not passed on: work is to fail with the tail's error, whose code counts,
// and not with that of a step that was cut short.
func (l *life) quietly(ctx context.Context, work func() error) error {
	err := l.Tail.While(ctx, func(context.Context) error { return work() })
	return errors.Join(err, l.close())
}

// demote opens the directory without taking requests, claims a tag that says that
// nobody owns it, and closes it again. A directory that was demoted already stays so.
//
// One whose copy cannot be read is let go of without that tag, so that it can be copied anew
// from another site. That one can only be promoted with force: no journal ends with a demotion.
func (d *directory) demote(ctx context.Context) (events.Mark, error) {
	l, err := d.newLife(ctx, events.TagDemoted)
	if fault.CodeOf(err) == fault.Corrupt {
		d.dir.Log.Warn("demoted without a word of it in the journal, because the copy here cannot be read", "error", err)
		d.dir.Note(events.Failed, err.Error())
		// No resync can be asked of a primary, so any that its replayer finds was asked for because of this.
		if _, err := store.NoteDamage(d.deps.FS, d.dir.Folder(), 0); err != nil {
			d.dir.Log.Warn("a resync that is asked for at once may have to be asked for again", "error", err)
		}
		return events.Mark{}, nil
	}
	if err != nil {
		return events.Mark{}, err
	}
	var mark events.Mark
	err = l.quietly(ctx, func() error {
		defer func() { mark = l.Tail.Marks().Applied }()
		if err := l.catchUp(ctx); err != nil {
			return err
		}
		if tag := l.Replica.Tag(); tag != nil && tag.Reason == events.TagDemoted {
			return nil
		}
		if err := l.settle(ctx); err != nil {
			return err
		}
		if err := l.claimTag(ctx, events.TagDemoted); err != nil {
			return err
		}
		err := l.Tail.Drain(ctx)
		PublishEvents(l.Copy)   // no other site tells of what this one has logged
		l.SendHead(l.amendHead) // who follows waits for the demotion
		return err
	})
	return mark, err
}

// countImages says how many images the directory holds at the end of its log, those that a
// resync gave up and that are kept here among them.
func (d *directory) countImages(ctx context.Context) (images int, err error) {
	l, err := d.newLife(ctx, events.TagDemoted)
	if err != nil {
		return 0, err
	}
	err = l.quietly(ctx, func() error {
		if err := l.CatchUp(ctx); err != nil {
			return err
		}
		kept := host.OpenConflicts(d.deps.FS, d.dir.Folder(), d.dir.Log)
		images = len(l.Replica.Images()) + len(kept.Names())
		return kept.Close()
	})
	return images, err
}

// settle finishes what an earlier life left unfinished, under a tag of its own: the next
// owner begins with nothing open.
func (l *life) settle(ctx context.Context) error {
	if len(l.Replica.Unfinished()) == 0 && !l.gaveUp() {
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
	group.Go(func() error { return l.writer.run(writing) })
	group.Go(func() error {
		defer stop()
		return newOperations(inner, l.Copy, l.writer, Hooks{Allow: l.objections.allowed}).recover(inner)
	})
	return group.Wait()
}

// callIn has clients deliver what they have answered, and answer nothing more until release is called. One that is
// away keeps its lease, and delivers to the next primary.
func (d *directory) callIn(ctx context.Context) (release func()) {
	l, err := d.current()
	if err != nil {
		return func() {}
	}
	release, err = l.reception.RecallConnected(ctx)
	if err != nil {
		d.dir.Log.Warn("the directory is let go of without all that clients have answered", "error", err)
		return func() {}
	}
	return release
}
