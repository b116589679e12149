package cli

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// A client that comes back while the site is just starting waits for its disk, and is not told that there
// is none.
func TestClientWaitsForADirectoryThatIsOpened(t *testing.T) {
	tier.Medium(t)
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

// A directory that has failed is held: what it is asked for is refused with its error.
func TestCommandsToAFailedDirectoryTellItsError(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	data := t.TempDir()
	site := startServe(t, "--data", data, "--site", "east", "--node", "n1")
	run := func(args ...string) (int, string) {
		code, _, messages := tidemark(t, "", append(args, "--nats-url", site.values["nats"])...)
		return code, messages
	}
	for _, args := range [][]string{
		{"pool", "create", "vms"},
		{"image", "create", "vms/db/disk", "--size", "1MiB"},
		{"image", "fill", "vms/db/disk", "--offset", "0", "--length", "4KiB", "--pattern", "ab"},
	} {
		if code, messages := run(args...); code != 0 {
			t.Fatalf("%v: %s", args, messages)
		}
	}
	site.stop(t)
	// Nothing is served where the copy cannot even be opened.
	layers, err := filepath.Glob(filepath.Join(data, "replicas", "*", "layers", "*.img"))
	if err != nil || len(layers) != 1 {
		t.Fatalf("layers %v, %v", layers, err)
	}
	if err := os.Remove(layers[0]); err != nil {
		t.Fatal(err)
	}
	site = startServe(t, "--data", data, "--node", "n1")
	for _, args := range [][]string{{"image", "info", "vms/db/disk"}, {"image", "resize", "vms/db/disk", "--size", "2MiB"}, {"image", "list", "vms/db"}} {
		code, messages := run(args...)
		if code != 5 || !strings.Contains(messages, "a file of layer 1 is missing") || strings.Contains(messages, "no node hosts") || strings.Contains(messages, "no service answers") {
			t.Errorf("%v: exit code %d: %s", args, code, messages)
		}
	}
}

// The same of one that fails while it is served: it is opened again and again, and says why that
// does not help.
func TestCommandsToADirectoryThatFailsTellItsError(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	site := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "n1")
	run := func(args ...string) (int, string, string) {
		return tidemark(t, "", append(args, "--nats-url", site.values["nats"])...)
	}
	run("pool", "create", "vms")
	run("image", "create", "vms/db/disk", "--size", "1MiB")
	_, out, _ := run("image", "info", "vms/db/disk", "-o", "json")
	var image api.Image
	if err := json.Unmarshal([]byte(out), &image); err != nil {
		t.Fatalf("%s: %v", out, err)
	}
	b, err := bus.Connect(bus.Config{Name: "test", URL: site.values["nats"], Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.RemoveLog(t.Context(), events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/db"}, image.Directory)); err != nil {
		t.Fatal(err)
	}
	run("image", "meta", "set", "vms/db/disk", "a", "b", "--timeout", "5s") // which notices
	sitetest.Eventually(t, "the directory says why it is not served", func() bool {
		code, _, messages := run("image", "info", "vms/db/disk")
		return code == 5 && strings.Contains(messages, "directory vms/db is not served now") && strings.Contains(messages, "journal")
	})
}
