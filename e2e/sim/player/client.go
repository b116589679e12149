package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"tidemark/e2e/sim/check"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/nbd/nbdclient"
)

const (
	ioUsage = "io EXPORT HOST [REQUEST...]"
	// readBytes bounds the text that a request of io reads.
	readBytes = 512
)

// startClient opens an NBD session, and makes the requests of a step io in the background. Unlike a guest, the client
// is unknown to the model, and ends at its first error.
func (p *player) startClient(words []string) (wait func() *world.Process, err error) {
	if len(words) < 3 {
		return nil, errors.New("usage: " + ioUsage)
	}
	hosts, err := p.world.Find(words[2])
	if err != nil {
		return nil, err
	}
	if len(hosts) > 1 {
		return nil, fmt.Errorf("%s has several nodes: name one", words[2])
	}
	client, requests := &world.Process{Args: words}, make([]request, len(words[3:]))
	for i, text := range words[3:] {
		if requests[i], err = parseRequest(text, &client.Stdout); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), check.StepTimeout)
	disk, failure := hosts[0].Dial(ctx, world.NBD, words[1])
	var running sync.WaitGroup
	running.Go(func() {
		defer cancel()
		if failure == nil {
			failure = runRequests(ctx, disk, requests, &client.Stdout)
		}
		if failure != nil {
			client.Code = 1
			fmt.Fprintln(&client.Stderr, failure)
		}
		if ctx.Err() != nil { // a request that hangs must not pass for one that is refused
			client.Code = world.Killed
		}
		p.world.Logf("client", "`%s` exits with %d\n%s%s", prose.Words(words...), client.Code, &client.Stdout, &client.Stderr)
	})
	return func() *world.Process { running.Wait(); return client }, nil
}

type request func(context.Context, *nbdclient.Conn) error

func runRequests(ctx context.Context, disk *nbdclient.Conn, requests []request, out io.Writer) error {
	defer func() { _ = disk.Close(ctx) }() // each write was safe when it was answered
	if disk.ReadOnly() {
		fmt.Fprintln(out, "read-only")
	}
	for _, do := range requests {
		if err := do(ctx, disk); err != nil {
			return err
		}
	}
	return nil
}

func parseRequest(text string, out io.Writer) (request, error) {
	switch words := strings.SplitN(text, " ", 3); {
	case words[0] == "wait" && len(words) == 2:
		d, err := quantity.ParseDuration(words[1])
		return func(context.Context, *nbdclient.Conn) error { time.Sleep(d); return nil }, err
	case words[0] == "write" && len(words) == 3:
		offset, err := quantity.ParseSize(words[1])
		return func(ctx context.Context, disk *nbdclient.Conn) error {
			return disk.WriteAt(ctx, []byte(words[2]+"\x00"), offset, true)
		}, err
	case words[0] == "noise" && len(words) == 3:
		return noise(words[1], words[2])
	case words[0] == "read" && len(words) == 2:
		offset, err := quantity.ParseSize(words[1])
		return func(ctx context.Context, disk *nbdclient.Conn) error {
			data := make([]byte, readBytes)
			if err := disk.ReadAt(ctx, data, offset); err != nil {
				return err
			}
			found, _, _ := strings.Cut(string(data), "\x00")
			fmt.Fprintln(out, found)
			return nil
		}, err
	}
	return nil, fmt.Errorf("%q is none of 'read OFFSET', 'write OFFSET TEXT', 'noise OFFSET SIZE' and 'wait TIME'", text)
}
