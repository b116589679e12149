package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
)

// beyondRepair reports whether an error means that a local journal is damaged, so that no retry can open it.
func beyondRepair(err error) bool { return resettable(err) || fault.CodeOf(err) == fault.Corrupt }

// errUnserved explains why local images are not served, and names the remedy.
func (s *localImages) errUnserved(why error) error {
	if !beyondRepair(why) {
		return fault.New(fault.NotReady, "local images are not served: %w", why)
	}
	return fault.New(fault.NotReady, "local images are not served: %w; or `%s` goes on with what this node can read of them, and gives up the rest",
		why, hints.ResetLocal(s.Dir.Name))
}

// problem returns what an operator must know about the local images, or nil.
func (s *localImages) problem() error {
	j, err := s.current()
	switch {
	case err != nil:
		return s.errUnserved(err)
	case j == nil:
		return nil
	}
	const remedy = "no other copy has it: save what it shows, remove it and create it again"
	switch damage := host.DamageOf(j.Replica); {
	case len(damage.Aside) > 0:
		return fmt.Errorf("local image %s was set aside: %s; %s", s.nameOf(damage.Aside[0].Image), damage.Aside[0].Cause, remedy)
	case len(damage.Unreadable) > 0:
		return fmt.Errorf("local image %s cannot be read: %s; %s", s.nameOf(damage.Unreadable[0].Image), damage.Unreadable[0].Cause, remedy)
	}
	if why := j.full.Load(); why != nil {
		return fmt.Errorf("writers of local images wait: %w", *why)
	}
	return j.Journal.Frozen()
}

// SubjectName returns the name of the image that has a [contentName].
func (s *localImages) nameOf(content string) string {
	for _, image := range s.Replica.Images() {
		if contentName(image.ID) == content {
			return image.Name
		}
	}
	return content
}

// reset gives up a local journal that cannot be opened, and describes what has become of the images.
func (s *localImages) reset(ctx context.Context, _ api.Nothing, _ func(rpc.Progress)) (string, error) {
	d, outcome := s.res, ""
	err := s.main.operations.WithLock(ctx, func(ctx context.Context) (err error) {
		switch why := s.align(ctx); {
		case why == nil:
			return fault.New(fault.Busy, "nothing is wrong with its local images: they are left as they are")
		case !beyondRepair(why):
			return s.errUnserved(why)
		}
		if outcome, err = d.giveUpLocal(ctx); err != nil {
			return err
		}
		d.dir.Log.Warn("the local journal was given up", "detail", outcome)
		d.dir.Note(events.LocalDropped, outcome)
		return s.align(ctx)
	})
	if err != nil {
		return "", d.refuse(err)
	}
	return outcome, nil
}

// giveUpLocal lets the local images continue with what is readable of their store and their log. A store that does not
// open is moved away, not deleted, because its layers are usable as raw files.
func (d *dirResources) giveUpLocal(ctx context.Context) (outcome string, err error) {
	outcome = "local images hold what this node could read of them, as disks do that lost power"
	if _, err = d.salvage(ctx, d.openClosedLocal); fault.CodeOf(err) == fault.Corrupt {
		folder := d.dir.Local().Folder
		moved := folder + ".aside-" + time.Now().UTC().Format("20060102T150405")
		outcome = "local images are empty, unless their journal still had all of them; their damaged files are kept in " + moved
		if err = d.deps.FS.Rename(folder, moved); err == nil {
			_, err = d.salvage(ctx, d.openClosedLocal)
		}
	}
	if err != nil {
		return "", err
	}
	c, err := d.openClosedLocal(ctx)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, c.store.Close()) }()
	state, err := c.log.State(ctx)
	if err = cmp.Or(err, d.dir.Tenure.Check(ctx)); err != nil {
		return "", err
	}
	return outcome, c.giveUpTo(ctx, state.Last)
}
