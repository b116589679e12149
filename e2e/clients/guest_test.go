//go:build medium || long

package clients_test

import (
	"bytes"
	"fmt"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// The images of the recipes in docs/reference/hypervisors.md.
const qemuImage, kernelImage = "vms/db/disk0", "vms/db/disk1"

// TestGuest boots Linux with two disks on a gateway, one by qemu and one by nbd-client. Neither client reconnects, so
// only the gateway stands between the guest and all that happens to the sites.
func TestGuest(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	harness.NeedGuest(t)
	east, west, through := harness.GatewayOfTwoSites(t, func(first *harness.Site) {
		first.CreateImage(qemuImage, "1MiB")
		first.CreateImage(kernelImage, "1MiB")
	})
	g := harness.BootGuest(t, through.Socket)
	goesOn := func(after string) {
		t.Helper()
		t.Logf("longest request at %s: %s", after, g.Ask("work"))
	}
	harness.TakeOverAndFailOver(east, west, goesOn)

	west.Terminate()
	west.Start()
	goesOn("a restart")

	west.Kill()
	west.Start()
	goesOn("a kill")

	wrote := g.Ask("end")
	if holds := fmt.Sprintf("%x %x", west.Digest(qemuImage), west.Digest(kernelImage)); holds != wrote {
		t.Errorf("the guest wrote %s, and west holds %s", wrote, holds)
	}
}

// TestGuestReconnects ends the gateway under qemu's NBD client, while a supervisor holds the socket.
func TestGuestReconnects(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "qemu-io")
	for _, cache := range []string{"none", "writeback"} {
		t.Run(cache, func(t *testing.T) {
			t.Parallel()
			s := harness.StartSite(t, "east")
			s.CreateImage(qemuImage, "1MiB")
			g := harness.NewGateway(t, []string{s.URL()}, "--cache", cache)
			g.HoldSocket()
			g.Start()
			q := harness.StartQemuIO(t, harness.Recipe(t, "qemu-io", g.Socket))
			var want []byte
			write := func() { // each to a block of its own, so that none hides the loss of another
				pattern := byte(len(want)/4096 + 1)
				q.Send("write -P %d %d 4k", pattern, len(want))
				want = append(want, bytes.Repeat([]byte{pattern}, 4096)...)
			}
			writeSome := func() {
				for range 20 {
					write()
					q.Done()
				}
			}

			for _, end := range []func(){func() { g.Kill() }, g.Terminate} {
				writeSome()
				end()
				write() // finds no gateway
				g.Start()
				q.Done()
			}

			// A site that stands still leaves a write with the gateway alone: answered with a cache, else unanswered.
			writeSome()
			s.Pause()
			write()
			if cache == "writeback" {
				q.Done()
			}
			g.Kill()
			g.Start()
			s.Resume()
			if cache == "none" {
				q.Done()
			}

			for at := 0; at < len(want); at += 4096 {
				q.Send("read -P %d %d 4k", want[at], at)
				q.Done()
			}
			q.Send("write -f -P 0 %d 4k", len(want)) // a flush prints nothing, whatever becomes of it
			q.Done()
			if !bytes.HasPrefix(harness.ContentOf(s, qemuImage), want) {
				t.Error("the site lacks writes that were answered")
			}
		})
	}
}
