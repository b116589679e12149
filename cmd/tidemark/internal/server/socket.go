package server

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
)

// ServeSocket listens on a unix socket that only this user can reach, prints the ready line to out, and calls serve.
func ServeSocket(
	ctx context.Context, socket string, log *slog.Logger, out io.Writer, serve func(context.Context, net.Listener) error,
) error {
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
	notifyReady(log)
	return serve(ctx, l)
}
