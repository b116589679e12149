package replayer

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/internal/store"
	"tidemark/internal/store/softlog"
)

// softLook is how often a waiting request checks whether the copy is served again.
const softLook = 20 * time.Millisecond

// export begins a session that writes into a directory's log.
func (s *softMasters) export(ctx context.Context, id events.DirectoryID, info nbd.Info, image *store.Image, r *store.Store) (nbd.Device, error) {
	for {
		switch l, err := s.start(id).opened(); {
		case l != nil:
			info.ReadOnly = image.ReadOnly()
			device, err := l.Export(info, image, softImage{s.cfg, id, image.ID(), l}, r.Applied().Position, store.Table(r).Cleared(image.ID()))
			if !errors.Is(err, softlog.ErrLagging) || !wait.Sleep(ctx, softLook) {
				return device, err
			}
		case err != nil: // the copy alone would show less than was acknowledged
			return nil, errors.Join(fault.New(fault.NotReady, "image %s is not served at its soft master: %v", info.Name, err), nbd.ErrWithheld)
		case !wait.Sleep(ctx, softLook):
			return nil, fault.New(fault.NotReady, "the soft master's log of %s is being opened", info.Name)
		}
	}
}

// softImage is an image in whichever opening of the node's copy is served.
type softImage struct {
	cfg       *softConfig
	directory events.DirectoryID
	id        events.ImageID
	log       *softlog.Log
}

// Use implements [softlog.Image].
func (i softImage) Use(ctx context.Context, f func(softlog.Base) error) error {
	for began := time.Now(); ; {
		if !i.cfg.wanted(i.directory) {
			return softlog.ErrTakenBack
		}
		own, err := i.cfg.served(i.directory)
		if err == nil {
			if err = i.useIn(own.Replica, f); err == nil || !wait.Fired(own.Ended()) {
				return err
			}
		}
		if time.Since(began) > i.cfg.timeouts.Reseat || !wait.Sleep(ctx, softLook) {
			return err
		}
	}
}

func (i softImage) useIn(r *store.Store, f func(softlog.Base) error) error {
	image, ok := r.Image(i.id)
	if !ok {
		return fault.New(fault.NotFound, "the image was removed")
	}
	if err := image.Shown(); err != nil {
		return err
	}
	i.log.Retire(r.Applied().Position) // else it could hide what others have written since
	return f(image)
}

// Admits implements [softlog.Image]. The log leaves the disk's reserve to the NATS server and the copies.
func (i softImage) Admits(base softlog.Base) error {
	if base.ReadOnly() {
		return fault.New(fault.ReadOnly, "the image has the feature %s", events.FeatureReadOnly)
	}
	if err := i.cfg.shared.Bus.Room(diskspace.Data); err != nil {
		return fault.New(fault.NoSpace, "%w", err)
	}
	return nil
}
