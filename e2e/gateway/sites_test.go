//go:build medium || long

package gateway_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

// demandRefusal opens an image, which the gateway must refuse for a reason that it logs.
func demandRefusal(g *harness.Gateway, image, reason string) {
	g.T.Helper()
	if conn, err := nbdclient.Dial(g.T.Context(), "unix", g.Socket, image); err == nil {
		harness.HangUp(conn)
		g.T.Fatalf("the gateway serves %s", image)
	}
	harness.Await(g.T, harness.WaitTimeout, "the reason in the gateway's log", func() error {
		return harness.Unless(harness.Contains(g.LastWords(), reason), "no %q in %s", reason, g.LastWords())
	})
}

func TestGatewayNeverReturnsToAReplacedPrimary(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	neverReturnsToAReplacedPrimary(t, harness.Program)
}

func TestGatewayNeverReturnsToAReplacedPrimaryOfARelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	neverReturnsToAReplacedPrimary(t, harness.PreviousProgram(t))
}

func neverReturnsToAReplacedPrimary(t *testing.T, siteBinary string) {
	t.Helper()
	east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
	for _, s := range []*harness.Site{east, west} {
		s.Binary = siteBinary
		s.Start()
	}
	harness.Peers(t, "vms", east, west)
	east.CreateImage(harness.GuestImage, "8MiB")
	west.Must("mirror", "add", harness.GuestDirectory)
	both := []string{east.URL(), west.URL()}
	g := harness.StartGateway(t, both)
	g.Exports().Put(harness.GuestImage, 0, harness.TextBlock("east"))
	g.Terminate()
	harness.AwaitLevel(t, east, west, harness.GuestDirectory)

	east.Kill()
	west.Must("mirror", "promote", "--force", harness.GuestDirectory)
	g.Start()
	g.Exports().Put(harness.GuestImage, 0, harness.TextBlock("west"))
	east.Start()
	east.DemandHolds(harness.GuestImage, "east")
	g.Exports().DemandHolds(harness.GuestImage, "west")
	g.Terminate()
	g.Start()
	g.Exports().DemandHolds(harness.GuestImage, "west")
	harness.StartGateway(t, both).Exports().DemandHolds(harness.GuestImage, "west")

	g.Terminate()
	g.Flags = []string{"--nats-url", east.URL()}
	g.Start()
	demandRefusal(g, harness.GuestImage, "tidemark gateway forget "+harness.GuestDirectory)
	if r := harness.RunCommand(t, nil, "gateway", "forget", harness.GuestDirectory, "--data", g.Data()); r.Code != 0 {
		t.Fatal(r)
	}
	g.Exports().DemandHolds(harness.GuestImage, "east")
}
