package export

import (
	"context"

	"tidemark/internal/cluster/lease"
	"tidemark/internal/nbd"
)

// leased is a device that answers from this node's copy only if the lease is still valid afterwards. Otherwise another
// node may own the directory, and have acknowledged writes that this copy lacks. Writes need no lease, because the log
// fences them.
type leased struct {
	nbd.Device
	lease *lease.Lease
}

// UnderLease returns a device whose reads and flushes succeed only while l is valid. A nil lease is always valid.
func UnderLease(l *lease.Lease, device nbd.Device) nbd.Device {
	if l == nil {
		return device
	}
	return leased{Device: device, lease: l}
}

// confirm checks that a read which has just ended returned current data, by waiting until the owner's lease is valid.
// Without a lease, another node may own the directory and have newer data. err is the result of the read, and is
// returned at once if it is not nil.
func (e leased) confirm(ctx context.Context, err error) error {
	if err != nil {
		return err
	}
	return e.lease.Await(ctx)
}

// ReadAt implements [nbd.Device].
func (e leased) ReadAt(ctx context.Context, p []byte, off uint64) error {
	return e.confirm(ctx, e.Device.ReadAt(ctx, p, off))
}

// Extents implements [nbd.Device].
func (e leased) Extents(ctx context.Context, off, length uint64) ([]nbd.Extent, error) {
	extents, err := e.Device.Extents(ctx, off, length)
	return extents, e.confirm(ctx, err)
}

// Bitmaps implements [nbd.Device].
func (e leased) Bitmaps(ctx context.Context) []nbd.Bitmap {
	bitmaps := e.Device.Bitmaps(ctx)
	for i, bitmap := range bitmaps {
		bitmaps[i].Extents = func(ctx context.Context, off, length uint64, most int) ([]nbd.Extent, error) {
			extents, err := bitmap.Extents(ctx, off, length, most)
			return extents, e.confirm(ctx, err)
		}
	}
	return bitmaps
}

// Flush implements [nbd.Device]. It succeeds only under a valid lease. The log rejects the writes of a replaced owner,
// but a flush with no outstanding writes never reaches the log, so only the lease shows that this node still owns the
// directory.
func (e leased) Flush(ctx context.Context, done func(error)) {
	e.Device.Flush(ctx, func(err error) {
		if err != nil || e.lease.Good() {
			done(err)
			return
		}
		go func() { done(e.lease.Await(ctx)) }() // the callback must not block
	})
}
