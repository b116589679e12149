package attach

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

// DirectRight is the right to write to an image, which the sessions of the node's own NBD server share.
type DirectRight struct {
	rights   *rights
	image    *store.Image
	activity *activity
	sessions int // guarded by rights.mu
	// placing is read-locked while a change is being placed in the journal.
	placing sync.RWMutex
	// handedOverAt is the position at which the right was handed over; zero while it is in force.
	handedOverAt atomic.Uint64
}

// whenFree calls f under mu, once no gateway or program blocks the node's sessions.
func (s *rights) whenFree(ctx context.Context, image *store.Image, f func()) error {
	try := func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		err := s.conflict(image, directClient)
		if err == nil {
			f()
		}
		return err
	}
	if try() == nil {
		return nil
	}
	if err := s.awaitWritable(ctx, image, directClient); err != nil {
		return err
	}
	return try()
}

func (s *rights) acquireDirect(ctx context.Context, image *store.Image) (*DirectRight, error) {
	d := &DirectRight{rights: s, image: image, activity: s.activityOf(image.ID())}
	err := s.whenFree(ctx, image, func() {
		all := s.direct[image.ID()]
		if i := slices.IndexFunc(all, func(d *DirectRight) bool { return d.handedOverAt.Load() == 0 }); i >= 0 {
			d = all[i]
		} else {
			d.install()
		}
		d.sessions++
	})
	return d, err
}

// install and remove require rights.mu.
func (d *DirectRight) install() {
	d.rights.direct[d.image.ID()] = append(d.rights.direct[d.image.ID()], d)
}

func (d *DirectRight) remove() {
	all, id := d.rights.direct, d.image.ID()
	if all[id] = slices.DeleteFunc(all[id], func(other *DirectRight) bool { return other == d }); len(all[id]) == 0 {
		delete(all, id)
	}
}

func (d *DirectRight) Release() {
	d.rights.mu.Lock()
	defer d.rights.mu.Unlock()
	if d.sessions--; d.sessions == 0 {
		d.remove()
	}
}

// BeginChange ensures that the right is in force, and blocks a hand-over until [DirectRight.EndChange].
func (d *DirectRight) BeginChange(ctx context.Context, fua bool) error {
	for d.placing.RLock(); d.handedOverAt.Load() != 0; d.placing.RLock() {
		d.placing.RUnlock()
		if err := d.reacquire(ctx); err != nil {
			return err
		}
	}
	d.activity.change(fua)
	return nil
}

// HandOver gives the right up, once all its changes are safe.
func (d *DirectRight) handOver(ctx context.Context) error {
	d.placing.Lock()
	defer d.placing.Unlock()
	if d.rights.writer.MustPark() { // parked changes are not placed yet
		return fault.New(fault.NoQuorum, "the writes to image %s wait for a quorum", d.image.Name())
	}
	if err := d.rights.writer.Drain(ctx); err != nil {
		return err
	}
	d.rights.mu.Lock()
	defer d.rights.mu.Unlock()
	d.handedOverAt.CompareAndSwap(0, uint64(d.rights.copy.Tail.Marks().Logged.Position))
	d.remove()
	return nil
}

// reacquire takes back a right that was handed over, unless another client has written since.
func (d *DirectRight) reacquire(ctx context.Context) error {
	d.placing.Lock()
	defer d.placing.Unlock()
	yielded := events.Position(d.handedOverAt.Load())
	if yielded == 0 {
		return nil
	}
	if err := d.rights.checkUnchangedSince(ctx, d.image, yielded); err != nil { // fail early, without waiting for that writer
		return err
	}
	if err := d.rights.whenFree(ctx, d.image, d.install); err != nil {
		return err
	}
	if err := d.rights.checkUnchangedSince(ctx, d.image, yielded); err != nil {
		d.rights.mu.Lock()
		defer d.rights.mu.Unlock()
		d.remove()
		return err
	}
	d.handedOverAt.Store(0)
	return nil
}

// CheckRead refuses to read a range that another client has changed since the right was handed over.
func (d *DirectRight) CheckRead(offset, length uint64) error {
	yielded := events.Position(d.handedOverAt.Load())
	for first, count := store.Objects(offset, length, d.image.ObjectSize()); yielded != 0 && count > 0; count-- {
		if d.image.ShownVersion(first+count-1) > yielded {
			return errHandedOver
		}
	}
	return nil
}

// AcquireDirect gives an NBD session of this node the right to write to an image, until [DirectRight.Release].
func (r *Server) AcquireDirect(ctx context.Context, image *store.Image) (*DirectRight, error) {
	return r.rights.acquireDirect(ctx, image)
}

// OpenedDirect is called when an NBD session of this node opens an image. It has the client with the lease deliver its
// cached writes.
func (r *Server) OpenedDirect(ctx context.Context, image *store.Image) {
	r.rights.flushLeaseOnOpen(ctx, image, directClient)
}

// EndChange follows a successful [DirectRight.BeginChange], once the change is submitted.
func (d *DirectRight) EndChange() { d.placing.RUnlock() }

// Flushed records a flush, after which the writer counts as idle until its next change.
func (d *DirectRight) Flushed() { d.activity.flush() }

// HandedOver reports whether the right has been handed over to another writer.
func (d *DirectRight) HandedOver() bool { return d.handedOverAt.Load() != 0 }
