package clones

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/fill"
	"tidemark/internal/job"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
)

const (
	// piecesMax bounds the pieces that all clones into a directory read and write at a time.
	piecesMax = 8
	// gapBytesMax is the largest hole that is read rather than skipped, which would take another request.
	gapBytesMax = 32 << 10
	// attemptTimeout bounds one attempt at a request, which a host may have taken with it when it died.
	attemptTimeout = 10 * time.Second
)

// source reads a snapshot through the host of its directory.
type source struct {
	api.CopySource
	nc      *nats.Conn
	timeout time.Duration // see [Config].SourceTimeout
}

// eachPiece calls f, in order, with ranges that cover the snapshot's data, and can each be read by one request.
func (s source) eachPiece(ctx context.Context, f func(api.ByteRange) error) error {
	ask := func(r api.ContentRequest) (api.DataMap, error) { return api.ContentMap.Call(ctx, s, r) }
	return s.Content.EachRead(s.Name, gapBytesMax, ask, f)
}

// copyTo writes the snapshot's data to an empty device, and skips zeroes. It copies several pieces at once. The channel
// slots is a semaphore that limits their number, and m limits the bandwidth and counts the progress.
func (s source) copyTo(ctx context.Context, device nbd.Device, m *job.Meter, slots chan struct{}) error {
	group, ctx := errgroup.WithContext(ctx)
	err := s.eachPiece(ctx, func(piece api.ByteRange) error {
		if err := m.Admit(ctx, piece.Length); err != nil {
			return err
		}
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		group.Go(func() error {
			defer func() { <-slots }()
			data, err := api.ReadContent(ctx, s, api.ContentRequest{ContentName: s.Content.Name, ByteRange: piece})
			if err != nil {
				return err
			}
			defer m.Done(piece.Length)
			return fill.WriteSparse(ctx, device, data, piece.Offset)
		})
		return nil
	})
	return cmp.Or(group.Wait(), err) // a piece that fails cancels the walk
}

// Send sends a request to the source until it is answered or refused for good, or the source's timeout has passed.
func (s source) Send(ctx context.Context, call api.Call) error {
	final := []fault.Code{fault.NotFound, fault.Corrupt, fault.Usage}
	retry := api.Retry{
		For:     s.timeout,
		Pause:   wait.Backoff{First: 50 * time.Millisecond, Max: time.Second},
		Attempt: wait.Backoff{First: attemptTimeout, Max: attemptTimeout},
		Also:    func(err error) bool { return !slices.Contains(final, fault.CodeOf(err)) },
	}
	// The ID becomes part of a NATS subject. Token keeps it from being a wildcard, which would reach every directory.
	host := api.ToHost(s.nc, events.DirectoryID(events.Token(string(s.Directory))))
	switch err := retry.To(host).Send(ctx, call); {
	case fault.CodeOf(err) == fault.NotFound:
		return fault.New(fault.NotFound, "%s was removed before it was read to its end", s.Name)
	case err != nil:
		return fmt.Errorf("read %s: %w", s.Name, err)
	}
	return nil
}
