package client

import (
	"context"
	"io"

	"tidemark/internal/base/fault"
)

// view is an image with the context that the interfaces of package io cannot pass.
type view struct {
	ctx   context.Context //nolint:containedctx // see above
	image *Image
}

// ReaderAt returns a view for code that takes an [io.ReaderAt]; [io.NewSectionReader] makes a reader of it. Each read
// uses ctx. A read that reaches beyond [Image.Size] returns the bytes before it, and [io.EOF].
func (i *Image) ReaderAt(ctx context.Context) io.ReaderAt { return view{ctx, i} }

// WriterAt returns a view for code that takes an [io.WriterAt]; [io.NewOffsetWriter] makes a writer of it. Each write
// is an [Image.Write] with ctx. The image does not grow: a write that reaches beyond [Image.Size] writes nothing, and
// fails. After any other error the count is zero too, although parts may have been written.
func (i *Image) WriterAt(ctx context.Context) io.WriterAt { return view{ctx, i} }

// ReadAt implements [io.ReaderAt].
func (v view) ReadAt(p []byte, off int64) (int, error) {
	if err := v.check(off); err != nil {
		return 0, err
	}
	size := v.image.Size()
	if uint64(off) >= size {
		return 0, io.EOF
	}
	n := int(min(uint64(len(p)), size-uint64(off)))
	if err := v.image.Read(v.ctx, p[:n], uint64(off)); err != nil {
		return 0, err
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt implements [io.WriterAt].
func (v view) WriteAt(p []byte, off int64) (int, error) {
	if err := v.check(off); err != nil {
		return 0, err
	}
	if err := v.image.Write(v.ctx, p, uint64(off)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// check refuses a negative offset, a closed image, and a context that has ended.
func (v view) check(off int64) error {
	if off < 0 {
		return refuse(fault.Usage, "the offset %d is negative", off)
	}
	// For a read of zero bytes at offset zero, the image's check fails only if the image is closed.
	if err := v.image.check(0, 0, false); err != nil {
		return err
	}
	return v.ctx.Err()
}
