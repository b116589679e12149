// Package inprocess runs the whole program inside another one, such as the simulator. It is not a public API.
package inprocess

import (
	"context"
	"io"

	"tidemark/cmd/tidemark/internal/cli"
	"tidemark/cmd/tidemark/internal/server"
)

// Run runs a command line of tidemark with the production timeouts, and returns its exit code. Cancelling ctx has the
// effect of SIGTERM.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Run(ctx, args, stdin, stdout, stderr, server.DefaultTimeouts())
}
