package e2e_test

import (
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
)

// demandRefusal opens an image, which the gateway must refuse for a reason that it logs.
func (g *gateway) demandRefusal(image, reason string) {
	g.t.Helper()
	if conn, err := nbdclient.Dial(g.t.Context(), "unix", g.socket, image); err == nil {
		hangUp(conn)
		g.t.Fatalf("the gateway serves %s", image)
	}
	await(g.t, waitTimeout, "the reason in the gateway's log", func() error {
		return unless(contains(g.lastWords(), reason), "no %q in %s", reason, g.lastWords())
	})
}

func TestGatewayNeverReturnsToAReplacedPrimary(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	neverReturnsToAReplacedPrimary(t, tidemark)
}

func TestGatewayNeverReturnsToAReplacedPrimaryOfARelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachReleaseSinceSecond(t, neverReturnsToAReplacedPrimary)
}

func neverReturnsToAReplacedPrimary(t *testing.T, siteBinary string) {
	t.Helper()
	east, west := newSite(t, "east"), newSite(t, "west")
	for _, s := range []*site{east, west} {
		s.binary = siteBinary
		s.start()
	}
	peers(t, "vms", east, west)
	east.createImage(guestImage, "8MiB")
	west.must("mirror", "add", guestDirectory)
	both := []string{east.url(), west.url()}
	g := startGateway(t, both)
	g.exports().put(guestImage, 0, textBlock("east"))
	g.terminate()
	awaitLevel(t, east, west, guestDirectory)

	east.kill()
	west.must("mirror", "promote", "--force", guestDirectory)
	g.start()
	g.exports().put(guestImage, 0, textBlock("west"))
	east.start()
	east.demandHolds(guestImage, "east")
	g.exports().demandHolds(guestImage, "west")
	g.terminate()
	g.start()
	g.exports().demandHolds(guestImage, "west")
	startGateway(t, both).exports().demandHolds(guestImage, "west")

	g.terminate()
	g.flags = []string{"--nats-url", east.url()}
	g.start()
	g.demandRefusal(guestImage, "tidemark gateway forget "+guestDirectory)
	if r := runCommand(t, nil, "gateway", "forget", guestDirectory, "--data", g.data()); r.code != 0 {
		t.Fatal(r)
	}
	g.exports().demandHolds(guestImage, "east")
}
