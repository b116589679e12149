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
	return r, observe(t, r.site, address)
}

// reopen does what a guest does that is started again.
func (r *remote) reopen() {
	r.t.Helper()
	disconnect(r.t, r.conn)
	r.conn = r.dial(guestImage)
	r.awaitWrite(0, "reopened")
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
	o.followAdvice(condition.ClientAwaited, guestDirectory, "client evict")
	o.expectEnded(condition.ClientAwaited, guestDirectory)

	r.wire.Heal()
	o.expect(condition.WritesRefused, guestDirectory)
	kept := o.awaitSubject(condition.ConflictImage)
	o.expect(condition.ConflictImage, kept)
	o.expectAlert(condition.GatewayLoss)
	o.expectNoAlert(condition.GatewayCutOff)

	o.followAdvice(condition.ConflictImage, kept, "image remove")
	o.followAdvice(condition.WritesRefused, guestDirectory, "client clear")
	r.reopen()
	o.expectEnded(condition.WritesRefused, guestDirectory)
	o.expectEnded(condition.ConflictImage, kept)
	o.expectNoAlert(condition.GatewayLoss)
}

// A gateway without writes of its own is evicted while it runs, and later dies.
func TestConditionsOfAGatewayWithoutWrites(t *testing.T) {
	t.Parallel()
	r, o := observeRemote(t)
	r.site.must("client", "evict", guestDirectory, "remote")
	o.expect(condition.ClientEvicted, guestDirectory)
	o.expectAlert(condition.GatewayLoss)
	o.followAdvice(condition.ClientEvicted, guestDirectory, "client clear")
	r.reopen()
	o.expectEnded(condition.ClientEvicted, guestDirectory)

	r.kill()
	o.expect(condition.ClientAway, guestDirectory)
	o.followAdvice(condition.ClientAway, guestDirectory, "client evict")
	o.followAdvice(condition.ClientAway, guestDirectory, "client clear")
	o.expectEnded(condition.ClientAway, guestDirectory)
}

// The site that serves a gateway tells of the one that refuses it, and of the one that it cannot reach.
func TestConditionsOfAGatewayWithoutItsSecondSite(t *testing.T) {
	t.Parallel()
	monitorEagerly(t)
	east, west := startSite(t, "east"), startSite(t, "west", "--auth")
	east.createImage(guestImage, "1MiB")
	address := sitetest.FreeAddress(t)
	g := startGateway(t, []string{east.url(), west.url()}, "--http", address)
	defer hangUp(g.dial(guestImage))
	o := observe(t, east, address)
	o.expect(condition.ClientRefused, guestDirectory)
	o.expectAlert(condition.GatewayRefused)

	west.terminate()
	west.flags = nil
	west.start()
	o.expectEnded(condition.ClientRefused, guestDirectory)
	o.expectNoAlert(condition.GatewayRefused)

	west.kill()
	o.expect(condition.ClientRefused, guestDirectory)
	o.expectAlert(condition.GatewayCutOff)
}
