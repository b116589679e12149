package journal

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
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

// listSessions names the NBD clients of the directory's images and snapshots.
func (l *life) listSessions(context.Context, api.Nothing) ([]api.Session, error) {
	all := []api.Session{}
	for _, key := range l.res.sessions.keys() {
		if image, ok := l.Replica.Image(key.image); ok && key.client != "" {
			all = append(all, api.Session{Image: image.Name(), Client: key.client})
		}
	}
	for _, h := range store.Table(l.Replica).Holders(func(clienttable.Hold) bool { return true }) {
		all = append(all, api.Session{Image: nameOf(l.Copy, clienttable.Subject{Image: h.Image}), Client: h.Name, Gateway: true})
	}
	slices.SortFunc(all, func(a, b api.Session) int {
		return cmp.Or(strings.Compare(a.Image, b.Image), strings.Compare(a.Client, b.Client))
	})
	return all, nil
}

// use counts a client of an image in, and returns its handle on the content, in whichever journal that is.
func (l *life) use(ctx context.Context, image *store.Image, name string, readOnly bool) (s *session, err error) {
	closed := l.res.sessions.add(sessionKey{image: image.ID(), readOnly: readOnly, client: nbd.Client(ctx)}) // first: no move or job begins after it
	switch err = l.jobs.admit(image.ID(), readOnly); {
	case err != nil:
	case l.local.moves(image.ID()):
		err = errMoving(name)
	case image.Local():
		s, err = l.local.session(image.ID(), name, closed)
	default:
		s = l.mirrored(image, name, closed)
	}
	if err != nil {
		closed()
		return nil, err
	}
	return s, nil
}

// mirrored returns a handle on what an image holds in the directory's history.
func (l *life) mirrored(image *store.Image, name string, onRelease func()) *session {
	return newSession(sessionConfig{Name: name, Image: image, Copy: l.Copy, Writer: l.writer, Sync: l.synchrony, OnRelease: onRelease})
}

// openForClient opens an image for a gateway or a program.
func (l *life) openForClient(ctx context.Context, image *store.Image, name string, readOnly bool) (nbd.Device, func(), error) {
	s, err := l.use(ctx, image, name, readOnly)
	if err != nil {
		return nil, nil, err
	}
	s.Settled = l.operations.settled
	return underLease(l.res.lease, s), s.release, nil
}
