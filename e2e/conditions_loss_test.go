//go:build long

package e2e_test

import (
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
)

// A forced fail-over loses a write that no front log has any more. The new primary refuses nothing and evicts no
// client, so it knows of the loss only from the gateway.
func TestConditionOfWritesThatAFailOverLost(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = 4 * time.Second })
	east, west := pair(t)
	east.createImage(guestImage, "1MiB")
	west.must("mirror", "add", guestDirectory)
	r := &remote{gateway: startGateway(t, []string{east.url(), west.url()})}
	r.conn = r.dial(guestImage)
	defer func() { hangUp(r.conn) }()
	r.awaitWrite(0, "1")
	east.noteWrite(guestImage, 0, textBlock("1")) // the next is lost before any advice
	awaitLevel(t, east, west, guestDirectory)
	west.terminate()
	r.awaitWrite(1, "2")
	disconnect(t, r.conn)
	r.terminate()
	east.kill()
	west.start()
	west.must("mirror", "promote", "--force", guestDirectory)
	r.start()
	r.conn = r.dial(guestImage)
	demandEIO(t, r.conn)

	o := observe(t, west)
	o.expect(condition.WritesLost, guestImage)
	west.terminate()
	west.start()
	o.expect(condition.WritesLost, guestImage)
	o.remedy(condition.WritesLost, guestImage, pasting("client clear"))
}
