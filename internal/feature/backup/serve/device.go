package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"syscall"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
)

// device is a session's [nbd.Device].
type device struct {
	info    nbd.Info
	moment  *moment
	index   int // of its image
	release func()
	log     *slog.Logger
	logging rate.Sometimes

	ctx     context.Context //nolint:containedctx // it ends the waits for the repository when the client has gone
	abandon context.CancelFunc
	ahead   readAhead
	reading errgroup.Group // ahead
}

func (d *device) Info() nbd.Info                       { return d.info }
func (d *device) Bitmaps(context.Context) []nbd.Bitmap { return nil }
func (d *device) Ended() <-chan struct{}               { return nil }
func (d *device) Abandon()                             { d.abandon() }

// do runs an NBD request, and adds to its error the error number for the client: ENOSPC for a full disk, and else EIO.
func (d *device) do(ctx context.Context, request func() error) error {
	// The server cancels a request only to end the session. So a cancellation ends all of the session's waits for
	// the repository, which use d.ctx.
	defer context.AfterFunc(ctx, d.abandon)()
	err := request()
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	errno := wire.EIO
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		errno = wire.ENOSPC
	}
	d.logging.Do(func() { d.log.Error("a request has failed", "error", err) }) // the client gets only the number
	return fmt.Errorf("%w: %w", errno, err)
}

func (d *device) withOverlay(ctx context.Context, request func(*overlay) error) error {
	return d.do(ctx, func() error {
		o, err := d.moment.overlay(d.index)
		if err != nil {
			return err
		}
		return request(o)
	})
}

func (d *device) withContent(ctx context.Context, request func(content) error) error {
	if d.info.ReadOnly {
		return d.do(ctx, func() error { return request(d.moment.images[d.index]) })
	}
	return d.withOverlay(ctx, func(o *overlay) error { return request(o) })
}

// ReadAt implements [nbd.Device]. For sequential reads, it also starts to fetch the following chunks in the background.
func (d *device) ReadAt(ctx context.Context, p []byte, offset uint64) error {
	return d.withContent(ctx, func(c content) error {
		chunk := d.moment.images[d.index].chunkBytes
		first := offset / chunk
		last := (offset + uint64(len(p)) - 1) / chunk
		from, to := d.ahead.next(first, last)
		for at := from * chunk; at < min(to*chunk, d.info.Size); at += chunk {
			// Reading one byte brings its chunk into the cache.
			d.reading.TryGo(func() error { return c.ReadAt(d.ctx, make([]byte, 1), at) })
		}
		return c.ReadAt(d.ctx, p, offset)
	})
}

func (d *device) Extents(ctx context.Context, offset, length uint64) (all []nbd.Extent, err error) {
	err = d.withContent(ctx, func(c content) (err error) {
		all, err = c.Extents(d.ctx, offset, length)
		return err
	})
	return all, err
}

// change writes p, or zeroes if p is nil, and flushes if fua is set.
func (d *device) change(ctx context.Context, p []byte, offset, length uint64, fua bool) error {
	return d.withOverlay(ctx, func(o *overlay) error {
		if err := o.change(d.ctx, p, offset, length); err != nil || !fua {
			return err
		}
		return o.flush()
	})
}

func (d *device) Write(ctx context.Context, p []byte, offset uint64, fua bool, done func(error)) {
	done(d.change(ctx, p, offset, uint64(len(p)), fua))
}

func (d *device) Zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	done(d.change(ctx, nil, z.Offset, z.Length, z.FUA))
}

func (d *device) Flush(ctx context.Context, done func(error)) { done(d.flush(ctx)) }

// flush makes the client's writes durable. A backup that is not pinned has no files for writes yet, so there is nothing
// to flush.
func (d *device) flush(ctx context.Context) error {
	if !d.moment.isPinned() {
		return nil
	}
	return d.withOverlay(ctx, (*overlay).flush)
}

func (d *device) Close(ctx context.Context) error {
	defer d.release()
	d.abandon()
	_ = d.reading.Wait() // an error of reading ahead is reported by the read that needs the chunk
	return d.flush(ctx)
}
