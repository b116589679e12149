package journal

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// rangeWriter carries out the writes that are asked for by a request, and not over NBD.
type rangeWriter struct {
	replica      *store.Store
	operations   *operations
	reception    *reception
	use          useImage
	payloadBytes int // see [writer.Settings]
}

// NewRangeWriter returns a RangeWriter for the images of st, which it opens with use.
func NewRangeWriter(st *store.Store, runner *operations, clients *reception, use useImage, payloadBytes int) *rangeWriter {
	return &rangeWriter{replica: st, operations: runner, reception: clients, use: use, payloadBytes: payloadBytes}
}

// fill fills a range with copies of a pattern: a run of entries, logged when it
// returns.
func (w *rangeWriter) fill(ctx context.Context, r api.ImageFillRequest) error {
	if len(r.Pattern) == 0 || len(r.Pattern) > w.payloadBytes {
		return fault.New(fault.Usage, "a pattern has 1 to %d bytes, not %d", w.payloadBytes, len(r.Pattern))
	}
	unit := uint64(len(r.Pattern))
	if r.Length == 0 || r.Length > fillBytesMax || r.Length%unit != 0 {
		return fault.New(fault.Usage, "a fill takes a multiple of the pattern's %d bytes, up to %d, not %d", unit, fillBytesMax, r.Length)
	}
	s, err := w.useRange(ctx, r.Image, r.Offset, r.Length)
	if err != nil {
		return err
	}
	defer s.release()
	done := make(chan error, 1)
	s.writer.submitRun(ctx, filling(s.image, r.Offset, r.Length, r.Pattern), func(err error) { done <- err })
	return <-done
}

// useRange returns a handle on the image of a name, if it has the range.
func (w *rangeWriter) useRange(ctx context.Context, name string, offset, length uint64) (*session, error) {
	if err := w.operations.settled(ctx); err != nil {
		return nil, err
	}
	image, err := imageOf(w.replica, name)
	if err != nil {
		return nil, err
	}
	if size := image.Size(); offset > size || length > size-offset {
		return nil, fault.New(fault.Usage, "%d bytes at %d do not lie in image %q of %d bytes", length, offset, name, size)
	}
	s, err := w.use(ctx, image, name, false)
	if err != nil {
		return nil, err
	}
	s.Arbitrate(w.reception)
	if err := s.entitle(ctx); err != nil {
		s.release()
		return nil, err
	}
	return s, nil
}

// compare writes data where it finds what the request expects, and is logged when it
// returns.
func (w *rangeWriter) compare(ctx context.Context, r api.ImageCompareRequest) error {
	most := min(events.ComparedMax, w.payloadBytes/2) // it carries both
	if len(r.Data) == 0 || len(r.Data) > most || len(r.Compare) != len(r.Data) {
		return fault.New(fault.Usage, "compare and data have the same 1 to %d bytes, not %d and %d", most, len(r.Compare), len(r.Data))
	}
	s, err := w.useRange(ctx, r.Image, r.Offset, uint64(len(r.Data)))
	if err != nil {
		return err
	}
	defer s.release()
	done := make(chan error, 1)
	s.writer.compareWrite(ctx, s.image, r.Offset, r.Compare, r.Data, func(err error) { done <- err })
	return <-done
}

// useImage is [life.use], for those who write to images as a client would.
type useImage func(ctx context.Context, image *store.Image, name string, readOnly bool) (*session, error)
