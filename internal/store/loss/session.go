package loss

import (
	"context"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/status/hints"
)

// session is a device that fails once its image has a loss.
type session struct {
	nbd.Device
	ledger           *Ledger
	image            Image
	group            *group
	gotError, broken atomic.Bool
}

// Guard makes a session on an image fail after a loss. cleared is the position of the image's last clear, or zero.
func (l *Ledger) Guard(device nbd.Device, image Image, cleared events.Position) nbd.Device {
	return &session{Device: device, ledger: l, image: image, group: l.join(image, cleared)}
}

// result returns the error for the client: the loss if there is one, else err.
func (s *session) result(err error) error {
	r := s.group.loss.Load()
	if r == nil {
		return err
	}
	if !s.broken.Load() {
		s.gotError.Store(true)
	}
	name := s.Info().Name
	return fault.New(fault.VersionMismatch, "image %s is in error: %s; shut its guest down, or run `%s`, and open it again",
		name, r.Reason, hints.Command("client", "clear", name))
}

// start begins a request unless there is a loss. A loss that is recorded while the request is in flight fails it too.
func (s *session) start(done func(error), begin func(done func(error))) {
	if err := s.result(nil); err != nil {
		done(err)
		return
	}
	begin(func(err error) { done(s.result(err)) })
}

// Write implements [nbd.Device].
func (s *session) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	s.start(done, func(done func(error)) { s.Device.Write(ctx, p, off, fua, done) })
}

// Zero implements [nbd.Device].
func (s *session) Zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	s.start(done, func(done func(error)) { s.Device.Zero(ctx, z, done) })
}

// Flush implements [nbd.Device].
func (s *session) Flush(ctx context.Context, done func(error)) {
	s.start(done, func(done func(error)) { s.Device.Flush(ctx, done) })
}

// ReadAt implements [nbd.Device].
func (s *session) ReadAt(ctx context.Context, p []byte, off uint64) error {
	if err := s.result(nil); err != nil {
		return err
	}
	return s.result(s.Device.ReadAt(ctx, p, off))
}

// Extents implements [nbd.Device].
func (s *session) Extents(ctx context.Context, off, length uint64) ([]nbd.Extent, error) {
	extents, err := s.Device.Extents(ctx, off, length)
	return extents, s.result(err)
}

// Abandon implements [nbd.Abandoner].
func (s *session) Abandon() {
	s.broken.Store(true)
	if a, ok := s.Device.(nbd.Abandoner); ok {
		a.Abandon()
	}
}

// Close implements [nbd.Device].
func (s *session) Close(ctx context.Context) error {
	s.ledger.leave(s.image, s.group, s.gotError.Load(), s.broken.Load()) // first: the client may open the image again at once
	return s.Device.Close(ctx)
}
