package device

import (
	"context"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/store"
)

func TestNothingStartsAfterAFailedPipe(t *testing.T) {
	cmd := exec.Command("true")
	cmd.Stdout = io.Discard
	if _, _, err := startWithPipes(cmd); err == nil || cmd.Process != nil {
		t.Errorf("the process is %v (%v)", cmd.Process, err)
	}
}

// deadDevice returns a host with the record of a device as release 0.3.0 writes it.
func deadDevice(t *testing.T) (Host, *record) {
	folder, err := os.MkdirTemp("", "device")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(folder) })
	r := &record{
		ID: "NODEVICEHASTHIS", Folder: folder, Links: folder, Identity: deviceproto.Identity{History: "h", Image: 7},
		Image: "vms/db/disk", Link: filepath.Join(folder, "disk"), Gateway: filepath.Join(folder, "nbd"),
	}
	if err := r.save(); err != nil {
		t.Fatal(err)
	}
	return Host{State: folder, Links: folder, Gateway: r.Gateway}, r
}

func TestDeviceIsReusedOnlyForItsUUID(t *testing.T) {
	h, r := deadDevice(t)
	all, err := readRecords(h.State, "")
	if err != nil {
		t.Fatal(err)
	}
	for history, want := range map[string]fault.Code{"h": "", "other": fault.Exists} {
		wanted := deviceproto.Wanted{UUID: store.Identity{History: history}.ImageUUID(7), Image: 7}
		if _, err := reusable(all, Request{Image: r.Image, Wanted: wanted}, h.Gateway); fault.CodeOf(err) != want {
			t.Errorf("the image of history %s: %v", history, err)
		}
	}
}

func serveAt(t *testing.T, socket string, serve func(context.Context, net.Listener) error) {
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { serve(t.Context(), l) })
	t.Cleanup(serving.Wait)
}

func TestRemoteUnmapWarnsOfLostWrites(t *testing.T) {
	for reply, reason := range map[string]string{
		`{"code": "version_mismatch", "message": "evicted"}`: "evicted",
		`{}`: `"its helper has ended"`,
	} {
		h, r := deadDevice(t)
		gateway := func(context.Context, []byte) ([]byte, nbd.Device) { return []byte(reply), nil }
		serveAt(t, h.Gateway, nbd.New(nbd.Config{Private: gateway, Log: slog.New(slog.DiscardHandler)}).Serve)
		var said strings.Builder
		remote := Remote{Socket: filepath.Join(h.State, "control"), Log: slog.New(slog.NewTextHandler(&said, nil))}
		serveAt(t, remote.Socket, func(ctx context.Context, l net.Listener) error { return Serve(ctx, l, h) })
		err := remote.Unmap(t.Context(), r.Image)
		if err != nil || !strings.Contains(said.String(), `may lack some of its writes" image=vms/db/disk reason=`+reason) {
			t.Errorf("after the reply %s it says %q (%v)", reply, &said, err)
		}
	}
}
