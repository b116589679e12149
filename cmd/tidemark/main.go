// Command tidemark runs a Tidemark site and administers it.
//
// The code is in the packages under internal. Start with these:
//
//   - cli defines the commands and prints their results, with one file for each noun.
//   - server runs one process of a site, or a gateway.
//   - admin is the client with which commands reach a site.
//   - journalio, demo, bench and compare do the work of the larger commands.
//
// The others parse flags and configuration files, and format output.
package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/gctuner"
)

// Main runs the command line of this process and exits.
func Main() {
	ctx, stop := untilSignal(context.Background())
	go gctuner.Steady(ctx)
	code := runCommand(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// runCommand executes one command line and returns its exit code.
func runCommand(ctx context.Context, args []string, in io.Reader, out, messages io.Writer) int {
	c := &cli{Console: Console{In: in, Out: out, Messages: messages}, timeouts: ProcessTimeouts()}
	return c.runLine(ctx, args)
}

// runLine runs a command line, reports its error and returns the exit code.
func (c *cli) runLine(ctx context.Context, args []string) int {
	root := newRoot(c)
	err := c.execute(ctx, root, args)
	if err == nil {
		return 0
	}
	if hasNagiosFlag(args) {
		return c.pluginExit(err)
	}
	if !c.started { // cobra rejected the command line
		err = fault.New(fault.Usage, "%w; see `tidemark help`", err)
	}
	c.report(err, args)
	return fault.ExitCode(err)
}

// untilSignal returns a context that the first SIGINT or SIGTERM cancels. A second signal exits the process at once.
func untilSignal(parent context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(parent)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		select {
		case <-signals:
			cancel()
		case <-ctx.Done():
			return
		}
		<-signals
		os.Exit(1)
	}()
	return ctx, func() {
		signal.Stop(signals)
		cancel()
	}
}

func main() { Main() }
