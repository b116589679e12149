//go:build long

package conditions_test

import (
	"testing"
	"time"

	"tidemark/e2e/harness"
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
	east, west := harness.Pair(t)
	east.CreateImage(harness.GuestImage, "1MiB")
	west.Must("mirror", "add", harness.GuestDirectory)
	r := &harness.Remote{Gateway: harness.StartGateway(t, []string{east.URL(), west.URL()})}
	r.Conn = r.Dial(harness.GuestImage)
	defer func() { harness.HangUp(r.Conn) }()
	r.AwaitWrite(0, "1")
	east.NoteWrite(harness.GuestImage, 0, harness.TextBlock("1")) // the next is lost before any advice
	harness.AwaitLevel(t, east, west, harness.GuestDirectory)
	west.Terminate()
	r.AwaitWrite(1, "2")
	harness.Disconnect(t, r.Conn)
	r.Terminate()
	east.Kill()
	west.Start()
	west.Must("mirror", "promote", "--force", harness.GuestDirectory)
	r.Start()
	r.Conn = r.Dial(harness.GuestImage)
	harness.DemandEIO(t, r.Conn)

	o := observe(t, west)
	o.expect(condition.WritesLost, harness.GuestImage)
	west.Terminate()
	west.Start()
	o.expect(condition.WritesLost, harness.GuestImage)
	o.remedy(condition.WritesLost, harness.GuestImage, pasting("client clear"))
}
