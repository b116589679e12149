package imageio

import (
	"context"

	"golang.org/x/sync/semaphore"

	"tidemark/internal/gateway"
	"tidemark/internal/nbd"
)

const (
	// uploadBytesMax bounds the writes without an answer. It is twice what a client sends ahead.
	uploadBytesMax = 8 << 20
	// writeBytesMin is what a smaller write counts for.
	writeBytesMin = 16 << 10
)

// upload is the device that an import writes to. It limits the writes in flight, which a client would queue without
// bound, and ends the import at the first that fails.
type upload struct {
	*gateway.Image
	budget *semaphore.Weighted
	fail   context.CancelCauseFunc
}

func newUpload(image *gateway.Image, fail context.CancelCauseFunc) *upload {
	return &upload{Image: image, budget: semaphore.NewWeighted(uploadBytesMax), fail: fail}
}

// Write implements [nbd.Device]. It blocks while too many bytes are in flight, and cancels the import if the write
// fails.
func (u *upload) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	weight := min(max(int64(len(p)), writeBytesMin), uploadBytesMax)
	if err := u.budget.Acquire(ctx, weight); err != nil {
		u.fail(err)
		done(err)
		return
	}
	u.Image.Write(ctx, p, off, fua, func(err error) {
		if err != nil {
			u.fail(err)
		}
		u.budget.Release(weight)
		done(err)
	})
}

// finish waits until all writes are answered, and then flushes the image to make them durable.
func (u *upload) finish(ctx context.Context) error {
	if err := u.budget.Acquire(ctx, uploadBytesMax); err != nil {
		return err
	}
	return u.Await(ctx, u.Flush)
}

// watched is a device that tells advanced the end of each write that reaches further than all before it.
type watched struct {
	nbd.Device
	advanced func(uint64)
	furthest uint64
}

// Write implements [nbd.Device].
func (w *watched) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	w.Device.Write(ctx, p, off, fua, done)
	if end := off + uint64(len(p)); end > w.furthest {
		w.furthest = end
		w.advanced(end)
	}
}
