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
)

func localChanged(image events.ImageID, enabled bool) events.Event {
	return events.FeatureChanged{Image: image, Feature: events.FeatureLocal, Enabled: enabled}
}

// change makes an image local, or mirrored again. Its content is copied to the other journal, then the feature
// is logged, which is the commit point, and then the first place is emptied.
func (s *localImages) SetLocal(ctx context.Context, r api.ImageFeatureRequest, tell func(rpc.Progress)) error {
	return s.main.operations.alone(ctx, func(ctx context.Context) error {
		image, err := imageOf(s.Replica, r.Image)
		if err != nil {
			return err
		}
		if s.moves(image.ID()) {
			return errMoving(image.Name())
		}
		if image.Local() == r.Enabled {
			return nil
		}
		if err := s.align(ctx); err != nil { // what another node has left behind goes first
			return s.unserved(err)
		}
		err = s.move(ctx, image, r.Enabled, tell)
		if s.emptyMirrored(ctx) != nil || err != nil && s.align(ctx) != nil { // a move that failed gives back what it copied
			notify.Send(s.trouble)
		}
		return err
	})
}

// move copies an image's content while no client has it open, and logs where it is from now on.
func (s *localImages) move(ctx context.Context, image *store.Image, toLocal bool, tell func(rpc.Progress)) error {
	defer s.beginMove(image.ID())() // before sessions are counted: who opens one later sees it
	if err := cmp.Or(s.movable(image), s.understood(toLocal)); err != nil {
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
	err = s.main.operations.aside(func(ctx context.Context) error {
		return to.become(ctx, from, func(bytes uint64) error {
			return s.main.writer.AwaitBackgroundSpace(ctx, s.res.deps.Bus, bytes, context.Context.Err)
		}, tell)
	})
	if err != nil {
		return err
	}
	_, err = s.main.operations.execute(operation{isolation: sharing, intend: func() (events.Event, error) {
		// A copy may have come meanwhile, or the journal have been given up that holds the content.
		return localChanged(image.ID(), toLocal), cmp.Or(s.understood(toLocal), to.WriterErr())
	}})
	return err
}

// movable refuses an image that cannot be copied as it is.
func (s *localImages) movable(image *store.Image) error {
	if image.ReadOnly() {
		return fault.New(fault.ReadOnly, "image %q has the feature %s: disable that first", image.Name(), events.FeatureReadOnly)
	}
	uses := func(k sessionKey) bool { return k.image == image.ID() && k.snapshot == 0 }
	if err := s.main.objections.unheld(uses); err != nil {
		return err
	}
	if n := s.res.sessions.count(uses); n > 0 {
		return fault.New(fault.Busy, "image %q is open in %d NBD sessions: its content moves to another journal, so end them first", image.Name(), n)
	}
	return nil
}

// understood refuses the feature while a known copy would stop at it.
func (s *localImages) understood(toLocal bool) error {
	if !toLocal {
		return nil
	}
	return s.Dir.Understood(events.RevisionLocal, "the feature "+events.FeatureLocal)
}

// emptyMirrored discards what local images hold in the directory's own history, and so at all sites.
func (s *localImages) emptyMirrored(ctx context.Context) error {
	for _, info := range s.Replica.Images() {
		image, ok := s.Replica.Image(info.ID)
		if !ok || !info.Local() || s.moves(info.ID) || image.ReadOnly() || info.Aside != nil {
			continue
		}
		if err := s.main.session(image, info.Name, nil).empty(ctx); err != nil {
			return err
		}
	}
	return nil
}

// beginMove keeps clients and operations from an image until the returned function is called.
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

func (s *localImages) moves(id events.ImageID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moving[id]
}

func errMoving(image string) error {
	return fault.New(fault.Busy, "the feature %s of image %q is being changed", events.FeatureLocal, image)
}

// allowed refuses an operation that needs a local image's content in the directory's history, or that would change
// an image while it is copied.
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
	if image, ok := s.Replica.Image(changed); ok && s.moves(changed) {
		return errMoving(image.Name())
	}
	return nil
}

// inHistory refuses an image whose content is not, or is about not to be, in the directory's history.
func (s *localImages) CheckMirrored(image *store.Image) error {
	switch {
	case s.moves(image.ID()):
		return errMoving(image.Name())
	case image.Local():
		return s.ErrLocal(image)
	}
	return nil
}

func (s *localImages) ErrLocal(image *store.Image) error {
	return fault.New(fault.Busy, "image %q is local, so its content is no part of the directory's history; `%s` makes it one",
		image.Name(), hints.Command("image", "feature", "disable", s.Dir.Name.Join(image.Name()), events.FeatureLocal))
}
