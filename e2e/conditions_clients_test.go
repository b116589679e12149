//go:build long

package e2e_test

import (
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
)

// observeRemote starts a gateway that reaches its site over a link, and observes that site. Prometheus scrapes both.
func observeRemote(t *testing.T, flags ...string) (*remote, *observer) {
	t.Helper()
	monitorEagerly(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = 2 * time.Second })
	address := sitetest.FreeAddress(t)
	r := newRemote(t, append(flags, "--http", address)...)
	r.awaitWrite(9, "acknowledged")
	r.site.noteWrite(guestImage, 9*4096, textBlock("acknowledged"))
	return r, observe(t, r.site, address)
}

func (r *remote) stopGuest() { hangUp(r.conn) }

func (r *remote) startGuest() {
	r.t.Helper()
	r.conn = r.dial(guestImage)
	r.awaitWrite(0, "started")
}

// expectNoAlert waits until the alert of a condition that only Prometheus finds has ended.
func (o *observer) expectNoAlert(name condition.Name) {
	o.t.Helper()
	o.await("the alert of "+string(name)+" ends", func() error {
		firing := o.alerts(name)
		return unless(len(firing) == 0, "%v", firing)
	})
}

// A gateway is cut off with writes that only it has, is given up, and comes back.
func TestConditionsOfAGatewayThatLosesWrites(t *testing.T) {
	t.Parallel()
	r, o := observeRemote(t, "--cache", "writeback")
	r.cache("late")
	o.expect(condition.ClientAwaited, guestDirectory)
	o.expectAlert(condition.GatewayCutOff)
	o.remedy(condition.ClientAwaited, guestDirectory, pasting("client evict"))

	r.site.noteWrite(guestImage, 0, textBlock("late")) // until now only the gateway had it
	o.remedy(condition.GatewayCutOff, "", byHand("the network between them", r.wire.Heal))
	o.expect(condition.WritesRefused, guestDirectory)
	kept := o.awaitSubject(condition.ConflictImage)
	o.expect(condition.ConflictImage, kept)
	o.expectAlert(condition.GatewayLoss)

	o.remedy(condition.WritesRefused, guestDirectory, pastingAfter("client clear", "stop them", r.stopGuest).then(r.startGuest))
	o.remedy(condition.ConflictImage, kept, pasting("image rename"))
	o.expectNoAlert(condition.GatewayLoss)
}

// A gateway without writes of its own is evicted while it runs, and later dies.
func TestConditionsOfAGatewayWithoutWrites(t *testing.T) {
	t.Parallel()
	r, o := observeRemote(t)
	r.site.must("client", "evict", guestDirectory, "remote")
	o.expect(condition.ClientEvicted, guestDirectory)
	o.expectAlert(condition.GatewayLoss)
	o.remedy(condition.ClientEvicted, guestDirectory, pastingAfter("client clear", "stop them", r.stopGuest).then(r.startGuest))
	r.site.must("client", "evict", guestDirectory, "remote")
	o.expectAlert(condition.GatewayLoss)
	o.remedy(condition.GatewayLoss, guestImage, pastingAfter("client clear", "Stop the guests", r.stopGuest).then(r.startGuest))

	r.kill()
	o.expect(condition.ClientAway, guestDirectory)
	o.remedy(condition.ClientAway, guestDirectory, pasting("client clear"))
}

// The site that serves a gateway tells of the one that refuses it, and of the one that it cannot reach.
func TestConditionsOfAGatewayWithoutItsSecondSite(t *testing.T) {
	t.Parallel()
	monitorEagerly(t)
	east, west := startSite(t, "east"), startSite(t, "west", "--auth")
	east.createWritten(guestImage)
	address := sitetest.FreeAddress(t)
	g := startGateway(t, []string{east.url(), west.url()}, "--http", address)
	defer hangUp(g.dial(guestImage))
	o := observe(t, east, address)
	o.expect(condition.ClientRefused, guestDirectory)
	o.expectAlert(condition.GatewayRefused)

	o.remedy(condition.GatewayRefused, "", byHand("a key that this site admits", func() {
		o.remedy(condition.ClientRefused, guestDirectory, byHand("key of that site", func() {
			west.terminate() // a site without --auth admits any key
			west.flags = nil
			west.start()
		}))
	}))

	west.kill()
	o.expect(condition.ClientRefused, guestDirectory)
	o.expectAlert(condition.GatewayCutOff)
}
