package journal

import (
	"cmp"
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/notify"
	"tidemark/services/journal/internal/ops"
)

func localChanged(image events.ImageID, enabled bool) events.Event {
	return events.FeatureChanged{Image: image, Feature: events.FeatureLocal, Enabled: enabled}
}

// SetLocal makes an image local, or mirrored again. It copies the content to the other journal, logs the change of the
// feature, which is the commit point, and then discards the old content.
func (s *localImages) SetLocal(ctx context.Context, r api.ImageFeatureRequest, progress func(rpc.Progress)) error {
	return s.main.operations.WithLock(ctx, func(ctx context.Context) error {
		image, err := ops.FindImage(s.Replica, r.Image)
		if err != nil {
			return err
		}
		if s.isMoving(image.ID()) {
			return errMoving(image.Name())
		}
		if image.Local() == r.Enabled {
			return nil
		}
		if err := s.align(ctx); err != nil { // first remove what another node has left
			return s.errUnserved(err)
		}
		err = s.move(ctx, image, r.Enabled, progress)
		if s.emptyMirrored(ctx) != nil || err != nil && s.align(ctx) != nil { // a failed move frees what it has copied
			notify.Send(s.needsRepair)
		}
		return err
	})
}

// move copies an image's content while no client has it open, and logs the change of the feature.
func (s *localImages) move(ctx context.Context, image *store.Image, toLocal bool, progress func(rpc.Progress)) error {
	defer s.beginMove(image.ID())() // before sessions are counted, so that a later one sees the move
	if err := cmp.Or(s.checkMovable(image), s.checkRevision(toLocal)); err != nil {
		return err
	}
	if err := s.align(ctx); err != nil {
		return err
	}
	from, err := s.session(image.ID(), image.Name(), nil)
	if err != nil {
		return err
	}
	to := s.main.session(image, image.Name(), nil)
	if toLocal {
		from, to = to, from
	}
	err = s.main.operations.WithoutLock(func(ctx context.Context) error {
		return to.CopyFrom(ctx, from, func(bytes uint64) error {
			return s.main.writer.AwaitBackgroundSpace(ctx, s.res.deps.Bus, bytes, context.Context.Err)
		}, progress)
	})
	if err != nil {
		return err
	}
	_, err = s.main.operations.Execute(ops.Operation{Isolation: ops.Shared, Intend: func() (events.Event, error) {
		// Meanwhile an older copy may have joined, or the journal with the new content may have been given up.
		return localChanged(image.ID(), toLocal), cmp.Or(s.checkRevision(toLocal), to.WriterErr())
	}})
	return err
}

// checkMovable refuses an image that is read-only or open.
func (s *localImages) checkMovable(image *store.Image) error {
	if image.ReadOnly() {
		return fault.New(fault.ReadOnly, "image %q has the feature %s: disable that first", image.Name(), events.FeatureReadOnly)
	}
	uses := func(k ops.SessionKey) bool { return k.Image == image.ID() && k.Snapshot == 0 }
	if err := s.main.checks.NotHeld(uses); err != nil {
		return err
	}
	if n := s.res.sessions.Count(uses); n > 0 {
		return fault.New(fault.Busy, "image %q is open in %d NBD sessions: its content moves to another journal, so end them first", image.Name(), n)
	}
	return nil
}

// checkRevision refuses to make an image local while a known copy is too old to apply that.
func (s *localImages) checkRevision(toLocal bool) error {
	if !toLocal {
		return nil
	}
	return s.Dir.Understood(events.RevisionLocal, "the feature "+events.FeatureLocal)
}

// emptyMirrored discards the data that local images have in the main journal, and so at all sites.
func (s *localImages) emptyMirrored(ctx context.Context) error {
	for _, info := range s.Replica.Images() {
		image, ok := s.Replica.Image(info.ID)
		if !ok || !info.Local() || s.isMoving(info.ID) || image.ReadOnly() || info.Aside != nil {
			continue
		}
		if err := s.main.session(image, info.Name, nil).DiscardAll(ctx); err != nil {
			return err
		}
	}
	return nil
}

// beginMove blocks clients and operations on an image until the returned function is called.
func (s *localImages) beginMove(id events.ImageID) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moving[id] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.moving, id)
	}
}

func (s *localImages) isMoving(id events.ImageID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moving[id]
}

func errMoving(image string) error {
	return fault.New(fault.Busy, "the feature %s of image %q is being changed", events.FeatureLocal, image)
}

// Allow implements [ops.LocalImages].
func (s *localImages) Allow(intent events.Event) error {
	var changed events.ImageID
	var needed []events.ImageID
	switch e := intent.(type) {
	case events.SnapshotsCreated:
		needed = e.Images
	case events.SnapshotRolledBack:
		changed, needed = e.Image, []events.ImageID{e.Image}
	case events.ImageResized:
		changed = e.Image
	case events.ImageRemoved:
		changed = e.Image
	case events.FeatureChanged:
		if e.Feature != events.FeatureLocal {
			changed = e.Image
		}
	}
	for _, id := range needed {
		if image, ok := s.Replica.Image(id); ok && image.Local() {
			return s.ErrLocal(image)
		}
	}
	if image, ok := s.Replica.Image(changed); ok && s.isMoving(changed) {
		return errMoving(image.Name())
	}
	return nil
}

// CheckMirrored implements [ops.LocalImages].
func (s *localImages) CheckMirrored(image *store.Image) error {
	switch {
	case s.isMoving(image.ID()):
		return errMoving(image.Name())
	case image.Local():
		return s.ErrLocal(image)
	}
	return nil
}

// ErrLocal implements [ops.LocalImages].
func (s *localImages) ErrLocal(image *store.Image) error {
	return fault.New(fault.Busy, "image %q is local, so its content is no part of the directory's history; `%s` makes it one",
		image.Name(), hints.Command("image", "feature", "disable", s.Dir.Name.Join(image.Name()), events.FeatureLocal))
}
