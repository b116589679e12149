package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"tidemark/internal/nbd/nbdclient"
)

// A client that comes back while the site is just starting waits for its disk, and is not told that there
// is none.
func TestClientWaitsForADirectoryThatIsOpened(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	site := startServe(t, "--data", data, "--site", "east", "--node", "n1")
	for _, args := range [][]string{{"pool", "create", "vms"}, {"image", "create", "vms/db/disk", "--size", "1MiB"}} {
		if code, _, messages := tidemark(t, "", append(args, "--nats-url", site.values["nats"])...); code != 0 {
			t.Fatalf("%v: %s", args, messages)
		}
	}
	for range 3 {
		if code := site.stop(t); code != 0 {
			t.Fatalf("exit code %d: %s", code, site.log)
		}
		site = launchServe(t, "--data", data, "--node", "n1")
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		for refused := (*nbdclient.RefusedError)(nil); ; <-tick.C {
			disk, err := nbdclient.Dial(ctx, "unix", site.socket, "vms/db/disk")
			if err == nil {
				_ = disk.Close(ctx)
				break
			}
			if errors.As(err, &refused) || ctx.Err() != nil {
				t.Fatalf("the disk is refused: %v", err)
			}
		}
		<-site.ready
	}
}
