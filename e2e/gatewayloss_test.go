package e2e_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
)

// disconnect ends a session with NBD_CMD_DISC.
func disconnect(t testing.TB, conn *nbdclient.Conn) {
	t.Helper()
	if err := conn.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func demandEIO(t testing.TB, conn *nbdclient.Conn) {
	t.Helper()
	if err := conn.ReadAt(t.Context(), make([]byte, 512), 0); !errors.Is(err, wire.EIO) {
		t.Fatalf("a read after a loss: %v", err)
	}
}

// TestFailOverLeavesNoHoleInAGuestsDisk loses the second and third of three writes, between which the gateway restarts.
// The old primary is back before the guest is.
func TestFailOverLeavesNoHoleInAGuestsDisk(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	for name, closes := range map[string]bool{"the guest reconnects": false, "the guest closes the image": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := pair(t)
			east.createImage(guestImage, "1MiB", "--object-size", "4KiB")
			west.must("mirror", "add", guestDirectory)
			r := &remote{gateway: startGateway(t, []string{east.url(), west.url()})}
			r.conn = r.dial(guestImage)
			defer func() { hangUp(r.conn) }()
			r.awaitWrite(0, "1")
			awaitLevel(t, east, west, guestDirectory)
			west.terminate()
			if r.awaitWrite(1, "2"); closes {
				disconnect(t, r.conn)
			}
			r.terminate()
			r.start()
			r.conn = r.dial(guestImage)
			r.awaitWrite(2, "3")
			r.kill()
			east.kill()
			west.start()
			west.must("mirror", "promote", "--force", guestDirectory)
			east.start()
			r.start()
			if r.conn = r.dial(guestImage); !closes {
				west.demandHolds(guestImage, "1", "2", "3")
				r.exports().demandHolds(guestImage, "1", "2", "3")
				return
			}
			demandEIO(t, r.conn)
			kept := west.conflictImages(guestDirectory)
			if len(kept) != 1 {
				t.Fatalf("the conflict images: %+v", kept)
			}
			west.demandHolds(kept[0].Name, "", "", "3")
			west.must("client", "clear", guestImage)
			r.exports().demandHolds(guestImage, "1", "", "")
			demandEIO(t, r.conn)
		})
	}
}

// TestQemuIsToldOfALoss has a write refused between two connections of a qemu that connects again by itself.
func TestQemuIsToldOfALoss(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	need(t, "qemu-io")
	r := newRemote(t, "--cache", "writeback")
	r.site.createImage(recipeImage, "8MiB")
	q := startQemuIO(t, recipe(t, "qemu-io", r.socket))
	q.run("write -f -P 97 0 512")
	r.cutOff()
	q.run("write -P 98 0 512")
	r.kill()
	r.site.must("client", "evict", "vms/db", "remote")
	r.wire.Heal()
	r.start()
	q.send("read 0 512")
	if q.awaitPrompt(); !contains(q.out.String(), "read failed: Input/output error") {
		t.Fatalf("qemu-io: %s", &q.out)
	}
	q.send("quit")
	await(t, waitTimeout, "the loss ends with qemu", func() error {
		_, err := os.Stat(filepath.Join(r.data(), "losses.json"))
		return unless(errors.Is(err, os.ErrNotExist), "it is stored: %v", err)
	})
	r.exports().demandHolds(recipeImage, strings.Repeat("a", 512))
}
