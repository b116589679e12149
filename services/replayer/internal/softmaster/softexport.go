package softmaster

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

// pollInterval is how often a waiting request checks whether the copy is served again.
const pollInterval = 20 * time.Millisecond

// Export opens a device for image whose writes go to the directory's log.
func (s *Manager) Export(ctx context.Context, id events.DirectoryID, info nbd.Info, image *store.Image, r *store.Store) (nbd.Device, error) {
	for {
		switch l, err := s.worker(id).current(); {
		case l != nil:
			info.ReadOnly = image.ReadOnly()
			device, err := l.Export(info, image, baseImage{s.cfg, id, image.ID(), l}, r.Applied().Position, store.Table(r).Cleared(image.ID()))
			if !errors.Is(err, softlog.ErrLagging) || !wait.Sleep(ctx, pollInterval) {
				return device, err
			}
		case err != nil: // the copy alone would lack acknowledged writes
			return nil, errors.Join(fault.New(fault.NotReady, "image %s is not served at its soft master: %v", info.Name, err), nbd.ErrWithheld)
		case !wait.Sleep(ctx, pollInterval):
			return nil, fault.New(fault.NotReady, "the soft master's log of %s is being opened", info.Name)
		}
	}
}

// baseImage resolves an image in the currently served copy, so that a session survives a reopening.
type baseImage struct {
	cfg       *SoftConfig
	directory events.DirectoryID
	id        events.ImageID
	log       *softlog.Log
}

// Use implements [softlog.Image].
func (i baseImage) Use(ctx context.Context, f func(softlog.Base) error) error {
	for began := time.Now(); ; {
		if !i.cfg.assigned(i.directory) {
			return softlog.ErrTakenBack
		}
		own, err := i.cfg.Served(i.directory)
		if err == nil {
			if err = i.useIn(own.Replica, f); err == nil || !wait.Fired(own.Ended()) {
				return err
			}
		}
		if time.Since(began) > i.cfg.Timeouts.Reseat || !wait.Sleep(ctx, pollInterval) {
			return err
		}
	}
}

func (i baseImage) useIn(r *store.Store, f func(softlog.Base) error) error {
	image, ok := r.Image(i.id)
	if !ok {
		return fault.New(fault.NotFound, "the image was removed")
	}
	if err := image.Shown(); err != nil {
		return err
	}
	i.log.Retire(r.Applied().Position) // otherwise the log could hide later writes of other clients
	return f(image)
}

// Admits implements [softlog.Image]. The log leaves the disk's reserve to the NATS server and the copies.
func (i baseImage) Admits(base softlog.Base) error {
	if base.ReadOnly() {
		return fault.New(fault.ReadOnly, "the image has the feature %s", events.FeatureReadOnly)
	}
	if err := i.cfg.Service.Bus.Room(diskspace.Data); err != nil {
		return fault.New(fault.NoSpace, "%w", err)
	}
	return nil
}
