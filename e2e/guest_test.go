package e2e_test

import (
	"bytes"
	"fmt"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// The images of the recipes in docs/reference/hypervisors.md.
const qemuImage, kernelImage = "vms/db/disk0", "vms/db/disk1"

// TestGuest boots Linux with two disks on a gateway, one by qemu and one by nbd-client. Neither client reconnects, so
// only the gateway stands between the guest and all that happens to the sites.
func TestGuest(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	needGuest(t)
	east, west, through := gatewayOfTwoSites(t, func(first *site) {
		first.createImage(qemuImage, "1MiB")
		first.createImage(kernelImage, "1MiB")
	})
	g := bootGuest(t, through.socket)
	goesOn := func(after string) {
		t.Helper()
		t.Logf("longest request at %s: %s", after, g.ask("work"))
	}
	takeOverAndFailOver(east, west, goesOn)

	west.terminate()
	west.start()
	goesOn("a restart")

	west.kill()
	west.start()
	goesOn("a kill")

	wrote := g.ask("end")
	if holds := fmt.Sprintf("%x %x", west.digest(qemuImage), west.digest(kernelImage)); holds != wrote {
		t.Errorf("the guest wrote %s, and west holds %s", wrote, holds)
	}
}

// gatewayOfTwoSites returns a cluster, a site that mirrors its clusterDirectory, and a gateway that knows both. prepare
// creates the images.
func gatewayOfTwoSites(t *testing.T, prepare func(first *site)) (east *cluster, west *site, _ *gateway) {
	t.Helper()
	east, _ = threeMasters(t)
	west = startSite(t, "west")
	first := east.owner(clusterImage, east.nodes...)
	prepare(first)
	peers(t, "vms", first, west)
	west.must("mirror", "add", clusterDirectory)
	awaitLevel(t, first, west, clusterDirectory)
	east.awaitWhole(clusterDirectory)
	return east, west, startGateway(t, []string{east.url(), west.url()})
}

// takeOverAndFailOver kills the owner of clusterDirectory, and then fails that over to west. It calls goesOn first, and
// after each.
func takeOverAndFailOver(east *cluster, west *site, goesOn func(after string)) {
	goesOn("the start")

	first := east.owner(clusterImage, east.nodes...)
	first.kill()
	goesOn("a take-over")

	east.owner(clusterImage, east.but(first)...).must("mirror", "demote", clusterDirectory)
	west.promote(clusterDirectory)
	goesOn("a fail-over")
}

// TestGuestReconnects ends the gateway under qemu's NBD client, while a supervisor holds the socket.
func TestGuestReconnects(t *testing.T) {
	t.Parallel()
	need(t, "qemu-io")
	for _, cache := range []string{"none", "writeback"} {
		t.Run(cache, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, "east")
			s.createImage(qemuImage, "1MiB")
			g := newGateway(t, []string{s.url()}, "--cache", cache)
			g.holdSocket()
			g.start()
			q := startQemuIO(t, recipe(t, "qemu-io", g.socket))
			var want []byte
			write := func() { // each to a block of its own, so that none hides the loss of another
				pattern := byte(len(want)/4096 + 1)
				q.send("write -P %d %d 4k", pattern, len(want))
				want = append(want, bytes.Repeat([]byte{pattern}, 4096)...)
			}
			writeSome := func() {
				for range 20 {
					write()
					q.done()
				}
			}

			for _, end := range []func(){func() { g.kill() }, g.terminate} {
				writeSome()
				end()
				write() // finds no gateway
				g.start()
				q.done()
			}

			// A site that stands still leaves a write with the gateway alone: answered with a cache, else unanswered.
			writeSome()
			s.pause()
			write()
			if cache == "writeback" {
				q.done()
			}
			g.kill()
			g.start()
			s.resume()
			if cache == "none" {
				q.done()
			}

			for at := 0; at < len(want); at += 4096 {
				q.send("read -P %d %d 4k", want[at], at)
				q.done()
			}
			q.send("write -f -P 0 %d 4k", len(want)) // a flush prints nothing, whatever becomes of it
			q.done()
			if !bytes.HasPrefix(contentOf(s, qemuImage), want) {
				t.Error("the site lacks writes that were answered")
			}
		})
	}
}
