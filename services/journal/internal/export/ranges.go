package export

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/attach"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// RangeWriter executes the writes that arrive as API requests, not over NBD.
type RangeWriter struct {
	store        *store.Store
	runner       *ops.Runner
	clients      *attach.Server
	open         OpenFunc
	payloadBytes int // see [Writer.Settings]
}

// NewRangeWriter returns a RangeWriter for the images of st, which it opens with use.
func NewRangeWriter(st *store.Store, runner *ops.Runner, clients *attach.Server, use OpenFunc, payloadBytes int) *RangeWriter {
	return &RangeWriter{store: st, runner: runner, clients: clients, open: use, payloadBytes: payloadBytes}
}

// Fill fills a range with copies of a pattern, as one run. It returns when the run is logged.
func (w *RangeWriter) Fill(ctx context.Context, r api.ImageFillRequest) error {
	if len(r.Pattern) == 0 || len(r.Pattern) > w.payloadBytes {
		return fault.New(fault.Usage, "a pattern has 1 to %d bytes, not %d", w.payloadBytes, len(r.Pattern))
	}
	unit := uint64(len(r.Pattern))
	if r.Length == 0 || r.Length > writer.FillBytesMax || r.Length%unit != 0 {
		return fault.New(fault.Usage, "a fill takes a multiple of the pattern's %d bytes, up to %d, not %d", unit, writer.FillBytesMax, r.Length)
	}
	s, err := w.openRange(ctx, r.Image, r.Offset, r.Length)
	if err != nil {
		return err
	}
	defer s.Release()
	done := make(chan error, 1)
	s.writer.SubmitRun(ctx, writer.SplitFill(s.image, r.Offset, r.Length, r.Pattern), func(err error) { done <- err })
	return <-done
}

// openRange opens a session with the right to write on the named image, which must contain the range.
func (w *RangeWriter) openRange(ctx context.Context, name string, offset, length uint64) (*Session, error) {
	if err := w.runner.Settled(ctx); err != nil {
		return nil, err
	}
	image, err := ops.FindImage(w.store, name)
	if err != nil {
		return nil, err
	}
	if size := image.Size(); offset > size || length > size-offset {
		return nil, fault.New(fault.Usage, "%d bytes at %d do not lie in image %q of %d bytes", length, offset, name, size)
	}
	s, err := w.open(ctx, image, name, false)
	if err != nil {
		return nil, err
	}
	s.Arbitrate(w.clients)
	if err := s.acquireRight(ctx); err != nil {
		s.Release()
		return nil, err
	}
	return s, nil
}

// Compare writes r.Data if the range contains r.Compare. It returns when the write is logged.
func (w *RangeWriter) Compare(ctx context.Context, r api.ImageCompareRequest) error {
	most := min(events.ComparedMax, w.payloadBytes/2) // the entry carries both
	if len(r.Data) == 0 || len(r.Data) > most || len(r.Compare) != len(r.Data) {
		return fault.New(fault.Usage, "compare and data have the same 1 to %d bytes, not %d and %d", most, len(r.Compare), len(r.Data))
	}
	s, err := w.openRange(ctx, r.Image, r.Offset, uint64(len(r.Data)))
	if err != nil {
		return err
	}
	defer s.Release()
	done := make(chan error, 1)
	s.writer.CompareAndWrite(ctx, s.image, r.Offset, r.Compare, r.Data, func(err error) { done <- err })
	return <-done
}

// OpenFunc registers and opens a session on an image, for code that writes as a client would.
type OpenFunc func(ctx context.Context, image *store.Image, name string, readOnly bool) (*Session, error)
