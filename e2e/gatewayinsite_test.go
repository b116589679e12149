package e2e_test

import (
	"slices"
	"testing"

	protected "tidemark/internal/guest"
	"tidemark/internal/harness/sitetest"
)

// movedIn is what a gateway logs when it serves in its site's process.
const movedIn = "the gateway runs in the site's process"

// moveInto restarts a site, and starts a stopped gateway in that site's process.
func (g *gateway) moveInto(s *site) {
	g.t.Helper()
	s.terminate()
	s.flags, g.flags = slices.Concat(s.flags, []string{"--host-gateway", g.data()}), append(g.flags, "--in-site")
	s.start()
	g.movingIn(g.start)
}

// movingIn does something after which the gateway must move into its site's process.
func (g *gateway) movingIn(do func()) {
	g.t.Helper()
	before := g.logged(movedIn)
	do()
	g.awaitLogged(movedIn, before+1)
}

// inSite is a stage of TestGatewayNemesis, whose first gateway runs in the site's process.
func (o *ordeal) inSite() faults {
	s := startSite(o.t, "east")
	o.populate(s, []*site{s})
	h := o.hosts[0]
	h.terminate()
	h.moveInto(s)
	strike := func(fault func()) func() {
		return func() {
			h.struck.Store(true)
			h.movingIn(fault)
			o.awaitServed()
			h.movingIn(func() { h.terminate(); h.start() }) // or it would take the faults for a crash loop
		}
	}
	return faults{
		"kill":          strike(func() { s.kill(); s.start() }),
		"restart":       strike(func() { s.terminate(); s.start() }),
		"kill-gateways": strike(func() { h.kill(); h.start() }),
		"kill-all":      strike(func() { s.kill(); h.kill(); h.start(); s.start() }),
	}
}

// TestGatewayOutlivesItsSitesProcess kills the process that has answered a write which no other site has.
func TestGatewayOutlivesItsSitesProcess(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	east.createImage(guestImage, "1MiB")
	west.must("mirror", "add", guestDirectory)
	r := &remote{gateway: startGateway(t, []string{east.url(), west.url()})}
	r.terminate()
	r.moveInto(east)
	r.conn = r.dial(guestImage)
	defer func() { hangUp(r.conn) }()
	r.awaitWrite(0, "1")
	awaitLevel(t, east, west, guestDirectory)
	west.terminate()
	r.pause() // its own process has no part in a write
	r.awaitWrite(1, "2")
	r.resume()

	east.kill()
	west.start()
	west.must("mirror", "promote", "--force", guestDirectory)
	r.conn = r.dial(guestImage)
	r.awaitWrite(2, "3")
	r.movingIn(func() { east.start() }) // as a second primary, which the gateway must not prefer for being near
	r.conn = r.dial(guestImage)
	r.awaitWrite(3, "4")
	west.demandHolds(guestImage, "1", "2", "3", "4")

	if separated, err := protected.SeparateGateway(t.Context(), r.socket, "web"); !separated || err != nil {
		t.Fatalf("the gateway has not left: %v", err)
	}
	r.conn = r.dial(guestImage)
	east.kill()
	east.start()
	if err := r.write(4, "5", true); err != nil {
		t.Errorf("a restart of the site has ended a session of a separated gateway: %v", err)
	}
}
