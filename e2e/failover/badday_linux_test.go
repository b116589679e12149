//go:build medium || long

package failover_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

// badDayTest begins each test of this file. Lost machines and cut links can need any timeout.
func badDayTest(t *testing.T) {
	t.Helper()
	tier.Long(t)
	sitetest.ProductionTimeouts(t)
	t.Parallel()
}

func TestBadDay(t *testing.T) {
	badDayTest(t)
	d := newBadDay(t).start(badDayGuests)
	restartEast := d.loseEast()
	d.demandFollowed(d.move(d.west, "failover", "vms", "--force"), "forced")
	d.addGuest(d.west)

	restartEast()
	for _, g := range d.guests[:badDayGuests] {
		if conn, err := nbdclient.Dial(t.Context(), "unix", d.east.Socket, g.image); err == nil {
			if conn.WriteAt(t.Context(), harness.TextBlock("by mistake"), 0, true) == nil {
				t.Fatalf("the replaced primary takes a write to %s", g.image)
			}
			harness.HangUp(conn)
		}
	}
	back := d.move(d.east, "failback", "vms")
	d.demandFollowed(back, "promoted")
	for _, row := range d.rowsOf(back)[:badDayGuests] {
		if len(row.ConflictImages) != 0 {
			t.Errorf("east has kept what the gateway has replayed to west: %+v", row)
		}
	}
	d.demandAllBack()
}

// demandFollowed fails the test unless each row of a report has this result, and says that the gateway has followed.
func (d *badDay) demandFollowed(r harness.Result, want string) {
	d.t.Helper()
	for _, row := range d.rowsOf(r) {
		if row.Result != want || len(row.Gateways) != 1 || !row.Gateways[0].Followed {
			d.t.Fatalf("want %s, and a gateway that has followed: %+v", want, row)
		}
	}
}

// thereAndBack makes two planned fail-overs, and adds a guest between them.
func (d *badDay) thereAndBack() {
	d.t.Helper()
	d.demandFollowed(d.move(d.west, "failover", "vms"), "promoted")
	d.addGuest(d.west)
	d.demandFollowed(d.move(d.east, "failover", "vms"), "promoted")
	d.awaitMirrored(d.east, d.west)
}

func TestBadDayWithPreviousRelease(t *testing.T) {
	badDayTest(t)
	for i, name := range []string{"east", "west"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newBadDay(t)
			d.sites()[i].Binary = harness.PreviousProgram(t)
			d.start(3).thereAndBack()
			restartEast := d.loseEast()
			d.move(d.west, "failover", "vms", "--force")
			d.addGuest(d.west)
			restartEast()
			d.move(d.east, "failback", "vms")
			d.demandAllBack()
		})
	}
}
