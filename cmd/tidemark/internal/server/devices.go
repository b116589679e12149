package server

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"tidemark/internal/device"
)

// ServeDevices maps and unmaps images for the clients of a unix socket, until ctx ends. It prints the ready line to out.
func ServeDevices(ctx context.Context, socket string, host device.Host, out io.Writer) error {
	if _, err := host.List(ctx); err != nil { // refuses bad settings now, and not at the first request
		return err
	}
	if err := os.MkdirAll(filepath.Dir(socket), 0o700); err != nil {
		return fmt.Errorf("make the socket's folder: %w", err)
	}
	l, err := listen(ctx, UnixPrefix+socket)
	if err != nil {
		return err
	}
	defer l.Close()
	if _, err := fmt.Fprintln(out, "ready socket="+socket); err != nil {
		return fmt.Errorf("print the ready line: %w", err)
	}
	if err := notifyReady(ctx, os.Getenv(notifySocket)); err != nil {
		host.Log.Warn("could not notify the service manager of readiness", "error", err)
	}
	return device.Serve(ctx, l, host)
}
