package journal

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

var errHandedOver = fault.New(fault.VersionMismatch, "another writer has changed the image after this one handed it over")

// directRight is the right to write that the sessions of the node's own NBD server have together.
type directRight struct {
	rights   *rights
	image    *store.Image
	activity *activity
	sessions int // guarded by rights.mu
	// placing is held for reading while a change gets its place in the journal.
	placing sync.RWMutex
	// yielded is the position at which the right was handed over; zero while it is in force.
	yielded atomic.Uint64
}

// whenFree calls f under mu, when no gateway or program is in the way of the node's sessions.
func (s *rights) whenFree(ctx context.Context, image *store.Image, f func()) error {
	try := func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		err := s.inTheWay(image, nobodyKnown)
		if err == nil {
			f()
		}
		return err
	}
	if try() == nil {
		return nil
	}
	if err := s.clear(ctx, image, nobodyKnown); err != nil {
		return err
	}
	return try()
}

func (s *rights) enter(ctx context.Context, image *store.Image) (*directRight, error) {
	d := &directRight{rights: s, image: image, activity: s.activityOf(image.ID())}
	err := s.whenFree(ctx, image, func() {
		all := s.direct[image.ID()]
		if i := slices.IndexFunc(all, func(d *directRight) bool { return d.yielded.Load() == 0 }); i >= 0 {
			d = all[i]
		} else {
			d.install()
		}
		d.sessions++
	})
	return d, err
}

// install and remove are called under rights.mu.
func (d *directRight) install() {
	d.rights.direct[d.image.ID()] = append(d.rights.direct[d.image.ID()], d)
}

func (d *directRight) remove() {
	all, id := d.rights.direct, d.image.ID()
	if all[id] = slices.DeleteFunc(all[id], func(other *directRight) bool { return other == d }); len(all[id]) == 0 {
		delete(all, id)
	}
}

func (d *directRight) leave() {
	d.rights.mu.Lock()
	defer d.rights.mu.Unlock()
	if d.sessions--; d.sessions == 0 {
		d.remove()
	}
}

// beginChange returns with placing held for reading, and the right in force.
func (d *directRight) beginChange(ctx context.Context, fua bool) error {
	for d.placing.RLock(); d.yielded.Load() != 0; d.placing.RLock() {
		d.placing.RUnlock()
		if err := d.retake(ctx); err != nil {
			return err
		}
	}
	d.activity.change(fua)
	return nil
}

// yield gives the right up when all its changes are safe.
func (d *directRight) yield(ctx context.Context) error {
	d.placing.Lock()
	defer d.placing.Unlock()
	if d.rights.writer.parks() { // those changes have no place yet
		return fault.New(fault.NoQuorum, "the writes to image %s wait for a quorum", d.image.Name())
	}
	if err := d.rights.writer.Drain(ctx); err != nil {
		return err
	}
	d.rights.mu.Lock()
	defer d.rights.mu.Unlock()
	d.yielded.CompareAndSwap(0, uint64(d.rights.copy.Tail.Marks().Logged.Position))
	d.remove()
	return nil
}

// retake takes a right again that was handed over, unless another has written since.
func (d *directRight) retake(ctx context.Context) error {
	d.placing.Lock()
	defer d.placing.Unlock()
	yielded := events.Position(d.yielded.Load())
	if yielded == 0 {
		return nil
	}
	if err := d.rights.unchangedSince(ctx, d.image, yielded); err != nil { // without waiting for that writer
		return err
	}
	if err := d.rights.whenFree(ctx, d.image, d.install); err != nil {
		return err
	}
	if err := d.rights.unchangedSince(ctx, d.image, yielded); err != nil {
		d.rights.mu.Lock()
		defer d.rights.mu.Unlock()
		d.remove()
		return err
	}
	d.yielded.Store(0)
	return nil
}

// checkRead refuses a range that another has changed since the right was handed over.
func (d *directRight) checkRead(offset, length uint64) error {
	yielded := events.Position(d.yielded.Load())
	for first, count := store.Objects(offset, length, d.image.ObjectSize()); yielded != 0 && count > 0; count-- {
		if d.image.ShownVersion(first+count-1) > yielded {
			return errHandedOver
		}
	}
	return nil
}

// AcquireDirect gives an NBD session of this node the right to write to an image, until [DirectRight.Release].
func (r *reception) AcquireDirect(ctx context.Context, image *store.Image) (*directRight, error) {
	return r.rights.enter(ctx, image)
}

// OpenedDirect is called when an NBD session of this node opens an image. It has the client with the lease deliver its
// cached writes.
func (r *reception) OpenedDirect(ctx context.Context, image *store.Image) {
	r.rights.opened(ctx, image, nobodyKnown)
}

// EndChange follows a successful [DirectRight.BeginChange], once the change is submitted.
func (d *directRight) EndChange() { d.placing.RUnlock() }

// Flushed records a flush, after which the writer counts as idle until its next change.
func (d *directRight) Flushed() { d.activity.flush() }

// HandedOver reports whether the right has been handed over to another writer.
func (d *directRight) HandedOver() bool { return d.yielded.Load() != 0 }
