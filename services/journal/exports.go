package journal

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/store"
)

// Exports returns the images of the directories that this node owns.
func (s *Service) Exports() nbd.Exports {
	return exports{host.Exports[*directory]{Held: s.directories.All}, s.expects, s.deps.Timeouts.Acquire}
}

// Directory implements [host.Held].
func (d *directory) Directory() *host.Directory { return d.dir }

// Served implements [host.Held].
func (d *directory) Served() (*store.Store, error) {
	l, err := d.current()
	if err != nil {
		return nil, err
	}
	return l.Replica, nil
}

// Kept implements [host.Held].
func (d *directory) Kept() *host.Conflicts {
	l, err := d.current()
	if err != nil {
		return nil
	}
	return l.Conflicts
}

// Export implements [host.Held].
func (d *directory) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	l, err := d.opening(ctx)
	if err != nil {
		return nil, err
	}
	b, err := newBinding(ctx, l, name)
	switch {
	case err != nil:
		return nil, err
	case d.lease == nil:
		return b.Device, nil
	}
	return newResumable(ctx, b, name), nil
}

// newBinding opens an image or a snapshot for an NBD client.
func newBinding(ctx context.Context, l *life, name events.ImageName) (_ *binding, err error) {
	if name.Snapshot != "" { // one that was answered may not be applied yet
		if err := l.operations.settled(ctx); err != nil {
			return nil, err
		}
	}
	image, ok := l.Replica.Lookup(name.Image)
	if !ok {
		return nil, fault.New(fault.NotFound, "there is no image %q", name)
	}
	b := &binding{life: l, image: image, replaced: make(chan struct{})}
	if name.Snapshot != "" {
		b.snapshot = snapshotID(image, name.Snapshot)
		b.Device, err = l.openSnapshot(ctx, image, name)
		return b, err
	}
	readOnly := image.ReadOnly() || image.Aside() != nil || l.jobs.Blocks(image.ID())
	s, err := l.use(ctx, image, name.String(), readOnly)
	if err != nil {
		return nil, err
	}
	if err := s.Image().Shown(); err != nil {
		s.release()
		return nil, err
	}
	s.Settled, s.Recovered = l.operations.settled, l.reception.AwaitRecovery
	s.Arbitrate(l.reception)
	l.reception.OpenedDirect(ctx, image)
	b.session, b.Device = s, underLease(l.res.lease, s)
	if readOnly || s.Image().Aside() != nil {
		b.Device = underLease(l.res.lease, s.Export(s.release))
	}
	return b, nil
}

// opening returns the life that takes requests, and waits for one that is about to, also after a failure
// that may pass.
func (d *directory) opening(ctx context.Context) (*life, error) {
	_, _ = d.ready(ctx, func(s State) bool { return s == Failed || s == Fenced }) // current says more
	return d.current()
}

func (l *life) openSnapshot(ctx context.Context, image *store.Image, name events.ImageName) (nbd.Device, error) {
	snapshot, ok := image.Snapshot(name.Snapshot)
	if !ok {
		return nil, fault.New(fault.NotFound, "there is no snapshot %q", name)
	}
	closed := l.res.sessions.add(sessionKey{image: image.ID(), snapshot: snapshot.ID(), readOnly: true, client: nbd.Client(ctx)})
	e, err := host.OpenReadOnly(l.Replica, name, l.Ended(), closed)
	if err != nil {
		closed()
	}
	return e, err
}
