package main

import (
	"context"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
)

// exportsMux serves the images of several services. It tries the journal service before the replayer.
type exportsMux []nbd.Exports

// waitingExports blocks clients until the process has acquired its directories. Otherwise a client that reconnects
// right after a restart would find that its disk does not exist.
type waitingExports struct {
	exportsMux
	primaries, replicas <-chan struct{} // closed when the process hosts them
}

// Open implements [nbd.Exports].
func (e waitingExports) Open(ctx context.Context, name string) (nbd.Device, error) {
	for _, held := range []<-chan struct{}{e.primaries, e.replicas} {
		if device, err := e.exportsMux.Open(ctx, name); fault.CodeOf(err) != fault.NotFound {
			return device, err
		}
		select {
		case <-held:
		case <-ctx.Done():
		}
	}
	return e.exportsMux.Open(ctx, name)
}

// List implements [nbd.Exports].
func (m exportsMux) List(ctx context.Context) ([]string, error) {
	var all []string
	for _, e := range m {
		names, err := e.List(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, names...)
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

// Open implements [nbd.Exports].
func (m exportsMux) Open(ctx context.Context, name string) (nbd.Device, error) {
	err := error(fault.New(fault.NotFound, "there is no export %q", name))
	for _, e := range m {
		var device nbd.Device
		if device, err = e.Open(ctx, name); fault.CodeOf(err) != fault.NotFound {
			return device, err
		}
	}
	return nil, err
}
