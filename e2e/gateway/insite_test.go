//go:build medium || long

package gateway_test

import (
	"slices"
	"testing"

	"tidemark/e2e/harness"
	protected "tidemark/internal/guest"
	"tidemark/internal/harness/sitetest/tier"
)

// movedIn is what a gateway logs when it serves in its site's process.
const movedIn = "the gateway runs in the site's process"

// moveInto restarts a site, and starts a stopped gateway in that site's process.
func moveInto(g *harness.Gateway, s *harness.Site) {
	g.T.Helper()
	s.Terminate()
	s.Flags, g.Flags = slices.Concat(s.Flags, []string{"--host-gateway", g.Data()}), append(g.Flags, "--in-site")
	s.Start()
	movingIn(g, g.Start)
}

// movingIn does something after which the gateway must move into its site's process.
func movingIn(g *harness.Gateway, do func()) {
	g.T.Helper()
	before := g.Logged(movedIn)
	do()
	g.AwaitLogged(movedIn, before+1)
}

// inSite is a stage of TestGatewayNemesis, whose first gateway runs in the site's process.
func (o *ordeal) inSite() faults {
	s := harness.StartSite(o.t, "east")
	o.populate(s, []*harness.Site{s})
	h := o.hosts[0]
	h.Terminate()
	moveInto(h.Gateway, s)
	strike := func(fault func()) func() {
		return func() {
			h.struck.Store(true)
			movingIn(h.Gateway, fault)
			o.awaitServed()
			movingIn(h.Gateway, func() { h.Terminate(); h.Start() }) // or it would take the faults for a crash loop
		}
	}
	return faults{
		"kill":          strike(func() { s.Kill(); s.Start() }),
		"restart":       strike(func() { s.Terminate(); s.Start() }),
		"kill-gateways": strike(func() { h.Kill(); h.Start() }),
		"kill-all":      strike(func() { s.Kill(); h.Kill(); h.Start(); s.Start() }),
	}
}

// TestGatewayOutlivesItsSitesProcess kills the process that has answered a write which no other site has.
func TestGatewayOutlivesItsSitesProcess(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage(harness.GuestImage, "1MiB")
	west.Must("mirror", "add", harness.GuestDirectory)
	r := &harness.Remote{Gateway: harness.StartGateway(t, []string{east.URL(), west.URL()})}
	r.Terminate()
	moveInto(r.Gateway, east)
	r.Conn = r.Dial(harness.GuestImage)
	defer func() { harness.HangUp(r.Conn) }()
	r.AwaitWrite(0, "1")
	harness.AwaitLevel(t, east, west, harness.GuestDirectory)
	west.Terminate()
	r.Pause() // its own process has no part in a write
	r.AwaitWrite(1, "2")
	r.Resume()

	east.Kill()
	west.Start()
	west.Must("mirror", "promote", "--force", harness.GuestDirectory)
	r.Conn = r.Dial(harness.GuestImage)
	r.AwaitWrite(2, "3")
	movingIn(r.Gateway, func() { east.Start() }) // as a second primary, which the gateway must not prefer for being near
	r.Conn = r.Dial(harness.GuestImage)
	r.AwaitWrite(3, "4")
	west.DemandHolds(harness.GuestImage, "1", "2", "3", "4")

	if separated, err := protected.SeparateGateway(t.Context(), r.Socket, "web"); !separated || err != nil {
		t.Fatalf("the gateway has not left: %v", err)
	}
	r.Conn = r.Dial(harness.GuestImage)
	east.Kill()
	east.Start()
	if err := r.Write(4, "5", true); err != nil {
		t.Errorf("a restart of the site has ended a session of a separated gateway: %v", err)
	}
}
