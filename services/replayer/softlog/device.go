package softlog

import (
	"context"

	"tidemark/events"
	"tidemark/internal/loss"
	"tidemark/internal/nbd"
)

// Image is an image of the node's copy, which may be closed and opened again while a session lasts.
type Image interface {
	// Use calls f with the image in the currently open copy. It may wait for the copy, and calls f again if that failed
	// because the copy was closed meanwhile.
	Use(ctx context.Context, f func(Base) error) error
	// Admits returns an error if the image accepts no changes now.
	Admits(Base) error
}

// device is one NBD client's handle on an image at a soft master.
type device struct {
	log      *Log
	info     nbd.Info
	image    Image
	sessions *sessions
	since    events.Position // the copy's applied position when the session began
}

// Export begins an NBD session on an image at a soft master. Its writes go to the log, and its reads show the log's
// writes on top of the node's copy. base is the image's current state, in a copy that has reached the position applied.
// image finds the image again for each request. cleared is the position at which an operator last cleared the image's
// error about lost writes.
func (l *Log) Export(ctx context.Context, info nbd.Info, base Base, image Image, applied, cleared events.Position) (nbd.Device, error) {
	l.Retire(applied)
	s, err := l.join(base.ID())
	if err != nil {
		return nil, err
	}
	d := &device{log: l, info: info, image: image, sessions: s, since: applied}
	return l.losses.Guard(ctx, d, loss.Found{Image: loss.Image{ID: base.ID()}, Cleared: cleared})
}

// Info implements [nbd.Device].
func (d *device) Info() nbd.Info { return d.info }

// Write implements [nbd.Device].
func (d *device) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	d.change(ctx, written, off, uint64(len(p)), p, fua, done)
}

// Zero implements [nbd.Device].
func (d *device) Zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	k := discarded
	if z.NoHole {
		k = zeroed
	}
	d.change(ctx, k, z.Offset, z.Length, nil, z.FUA, done)
}

// change logs a write or a zeroing, and calls done. With fua it syncs the log first.
func (d *device) change(ctx context.Context, k kind, offset, length uint64, data []byte, fua bool, done func(error)) {
	err := d.image.Use(ctx, func(base Base) error {
		if err := d.image.Admits(base); err != nil {
			return err
		}
		return d.log.change(d.sessions, d.since, base, k, offset, length, data)
	})
	if err != nil || !fua {
		done(err)
		return
	}
	d.Flush(ctx, done)
}

// Flush implements [nbd.Device]. The session continues meanwhile, so one sync serves many flushes.
func (d *device) Flush(_ context.Context, done func(error)) {
	go func() { done(d.log.Sync()) }()
}

// view calls f with the image in the node's copy, and keeps the log from dropping writes meanwhile. f reads both the
// copy and the log's writes on top of it. Without the lock, f could miss a write in both: first in the copy, which has
// not applied it yet, and then in the log, which has dropped it since.
func (d *device) view(ctx context.Context, f func(Base) error) error {
	return d.image.Use(ctx, func(base Base) error {
		d.log.mu.RLock()
		defer d.log.mu.RUnlock()
		if d.sessions.err != nil {
			return d.sessions.err
		}
		return f(base)
	})
}

// ReadAt implements [nbd.Device].
func (d *device) ReadAt(ctx context.Context, p []byte, off uint64) error {
	return d.view(ctx, func(base Base) error { return d.log.overlay.read(base, p, off) })
}

// Extents implements [nbd.Device]. It describes only the start of the range. If a write in the log covers off, it
// describes the visible part of that write. Otherwise it returns the copy's extents up to the next such write.
func (d *device) Extents(ctx context.Context, off, length uint64) (all []nbd.Extent, err error) {
	err = d.view(ctx, func(base Base) error {
		shown := d.log.overlay.next(base.ID(), base.ObjectSize(), off, off+length)
		if shown.from <= off {
			all = []nbd.Extent{{Length: min(shown.to-off, length), Hole: shown.of.Kind == discarded, Zero: shown.of.Kind != written}}
			return nil
		}
		found, err := base.Extents(off, shown.from-off)
		all = make([]nbd.Extent, len(found))
		for i, e := range found {
			all[i] = nbd.Extent{Length: e.Length, Hole: e.Hole, Zero: e.Zero}
		}
		return err
	})
	return all, err
}

// Bitmaps implements [nbd.Device]. It offers none, because the copy's bitmaps would miss the log's writes.
func (*device) Bitmaps(context.Context) []nbd.Bitmap { return nil }

// Ended implements [nbd.Device].
func (d *device) Ended() <-chan struct{} { return d.sessions.ended }

// Close implements [nbd.Device].
func (d *device) Close(context.Context) error { return d.log.Sync() }
