package server

import (
	"context"
	"io"
	"net"

	"tidemark/internal/device"
)

// ServeDevices maps and unmaps images for the clients of a unix socket, until ctx ends. It prints the ready line to out.
func ServeDevices(ctx context.Context, socket string, host device.Host, out io.Writer) error {
	if _, err := host.List(ctx); err != nil { // refuses bad settings now, and not at the first request
		return err
	}
	return ServeSocket(ctx, socket, host.Log, out, func(ctx context.Context, l net.Listener) error { return device.Serve(ctx, l, host) })
}
