//go:build medium || long

package gateway_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestFailOverLeavesNoHoleInAGuestsDisk loses the second and third of three writes, between which the gateway restarts.
// The old primary is back before the guest is.
func TestFailOverLeavesNoHoleInAGuestsDisk(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, closes := range map[string]bool{"the guest reconnects": false, "the guest closes the image": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := harness.Pair(t)
			east.CreateImage(harness.GuestImage, "1MiB", "--object-size", "4KiB")
			west.Must("mirror", "add", harness.GuestDirectory)
			r := &harness.Remote{Gateway: harness.StartGateway(t, []string{east.URL(), west.URL()})}
			r.Conn = r.Dial(harness.GuestImage)
			defer func() { harness.HangUp(r.Conn) }()
			r.AwaitWrite(0, "1")
			harness.AwaitLevel(t, east, west, harness.GuestDirectory)
			west.Terminate()
			if r.AwaitWrite(1, "2"); closes {
				harness.Disconnect(t, r.Conn)
			}
			r.Terminate()
			r.Start()
			r.Conn = r.Dial(harness.GuestImage)
			r.AwaitWrite(2, "3")
			r.Kill()
			east.Kill()
			west.Start()
			west.Must("mirror", "promote", "--force", harness.GuestDirectory)
			east.Start()
			r.Start()
			if r.Conn = r.Dial(harness.GuestImage); !closes {
				west.DemandHolds(harness.GuestImage, "1", "2", "3")
				r.Exports().DemandHolds(harness.GuestImage, "1", "2", "3")
				return
			}
			harness.DemandEIO(t, r.Conn)
			kept := west.ConflictImages(harness.GuestDirectory)
			if len(kept) != 1 {
				t.Fatalf("the conflict images: %+v", kept)
			}
			west.DemandHolds(kept[0].Name, "", "", "3")
			west.Must("client", "clear", harness.GuestImage)
			r.Exports().DemandHolds(harness.GuestImage, "1", "", "")
			harness.DemandEIO(t, r.Conn)
		})
	}
}

// TestQemuIsToldOfALoss has a write refused between two connections of a qemu that connects again by itself.
func TestQemuIsToldOfALoss(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "qemu-io")
	r := harness.NewRemote(t, "--cache", "writeback")
	r.Site.CreateImage(harness.RecipeImage, "8MiB")
	q := harness.StartQemuIO(t, harness.Recipe(t, "qemu-io", r.Socket))
	q.Run("write -f -P 97 0 512")
	r.CutOff()
	q.Run("write -P 98 0 512")
	r.Kill()
	r.Site.Must("client", "evict", "vms/db", "remote")
	r.Wire.Heal()
	r.Start()
	q.Send("read 0 512")
	if q.AwaitPrompt(); !harness.Contains(q.Out.String(), "read failed: Input/output error") {
		t.Fatalf("qemu-io: %s", &q.Out)
	}
	q.Send("quit")
	harness.Await(t, harness.WaitTimeout, "the loss ends with qemu", func() error {
		_, err := os.Stat(filepath.Join(r.Data(), "losses.json"))
		return harness.Unless(errors.Is(err, os.ErrNotExist), "it is stored: %v", err)
	})
	r.Exports().DemandHolds(harness.RecipeImage, strings.Repeat("a", 512))
}
