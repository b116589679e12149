package failover_test

import (
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
)

// badDayTest begins each test of this file. Lost machines and cut links can need any timeout.
func badDayTest(t *testing.T) {
	t.Helper()
	sitetest.Long(t)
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

func TestBadDayRehearsed(t *testing.T) {
	badDayTest(t)
	d := newBadDay(t).start(badDayGuests)
	d.thereAndBack()
	d.demandAllBack()
}

// everyMove goes through the bad day and two planned fail-overs. move has to complete each command.
func (d *badDay) everyMove(move func(to *harness.Site, args ...string)) {
	d.t.Helper()
	restartEast := d.loseEast()
	move(d.west, "failover", "vms", "--force")
	d.addGuest(d.west)
	restartEast()
	move(d.east, "failback", "vms")
	move(d.west, "failover", "vms")
	move(d.east, "failover", "vms")
	d.demandAllBack()
}

func TestBadDayWithKilledCommands(t *testing.T) {
	badDayTest(t)
	d := newBadDay(t).start(badDayGuests)
	d.everyMove(func(to *harness.Site, args ...string) {
		const runsMax = 100
		for run := range runsMax {
			p := d.launchFor(badDayGuests/2, to, args...)
			if wait.Fired(p.Ended) {
				if d.demandMoved(to, p); run == 0 {
					t.Errorf("%v was never killed", args)
				}
				return
			}
			p.Kill()
		}
		t.Fatalf("%v still takes steps after %d runs", args, runsMax)
	})
}

func TestBadDayWithTwoRunsAtOnce(t *testing.T) {
	badDayTest(t)
	d := newBadDay(t).start(badDayGuests)
	d.everyMove(func(to *harness.Site, args ...string) {
		first, second := d.launch(to, args...), d.launch(to, args...)
		d.demandMoved(to, first)
		d.demandMoved(to, second)
	})
}

func TestBadDayWithAKilledSite(t *testing.T) {
	badDayTest(t)
	for i, name := range []string{"east", "west"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newBadDay(t).start(badDayGuests)
			victim := d.sites()[i]
			d.everyMove(func(to *harness.Site, args ...string) {
				steps := 2 * badDayGuests
				if slices.Contains(args, "--force") {
					steps = badDayGuests / 2
				}
				p := d.launchFor(steps, to, args...)
				if !wait.Fired(victim.Ended) {
					victim.Kill()
					victim.Start()
				}
				if r := d.resultOf(p); r.Code != 0 { // it may give up, but not claim a false success
					t.Logf("%v gives up: %s", args, r.Stderr)
					p = d.launch(to, args...)
				}
				d.demandMoved(to, p)
			})
		})
	}
}

// Some directories have moved, some are primary nowhere, and the rest are still east's.
func TestBadDayDuringAPlannedFailOver(t *testing.T) {
	badDayTest(t)
	d := newBadDay(t).start(badDayGuests)
	planned := d.launchFor(badDayGuests, d.west, "failover", "vms")
	d.east.Kill()
	planned.Kill()
	d.move(d.west, "failover", "vms", "--force")
	d.addGuest(d.west)
	d.east.Start()
	d.move(d.east, "failback", "vms")
	d.demandAllBack()
}

// East runs on, but no guest reaches it.
func TestBadDayWithEastCutOff(t *testing.T) {
	badDayTest(t)
	d := newBadDay(t).start(badDayGuests)
	reconnect := d.isolateEast()
	d.demandFollowed(d.move(d.west, "failover", "vms", "--force"), "forced")
	d.addGuest(d.west)
	reconnect()
	d.move(d.east, "failback", "vms")
	d.demandAllBack()
}

// The guests stay at east. Neither choice loses a write, because their gateway still has all that west lacks.
func TestBadDayWithOnlyTheLinkCut(t *testing.T) {
	badDayTest(t)
	for _, keep := range []string{"east", "west"} {
		t.Run("keep "+keep, func(t *testing.T) {
			t.Parallel()
			d := newBadDay(t).start(badDayGuests)
			d.cable.Become(harness.Weather{Hole: true})
			for _, row := range d.rowsOf(d.move(d.west, "failover", "vms", "--force")) {
				if len(row.Gateways) != 1 || row.Gateways[0].Followed {
					t.Fatalf("the report does not say that the gateway has stayed: %+v", row)
				}
			}
			d.addGuest(d.west)
			d.cable.Become(harness.Weather{})
			d.demandChoice()
			d.move(d.east, "failback", "vms", "--keep", keep)
			d.demandAllBack()
		})
	}
}

// demandChoice fails the test unless failback asks for --keep, and demotes nothing.
func (d *badDay) demandChoice() {
	d.t.Helper()
	if r := d.resultOf(d.launch(d.east, "failback", "vms")); r.Code != harness.ExitRefused || !harness.Contains(r.Stderr, "--keep") {
		d.t.Fatalf("want a refusal that names --keep: %s", r)
	}
	for _, m := range harness.Query[[]harness.MirrorState](d.west, "mirror", "status", "vms") {
		if m.Role != "master" {
			d.t.Fatalf("after the refusal, west has %+v", m)
		}
	}
}

func TestBadDayWithThirdRelease(t *testing.T) {
	badDayTest(t)
	for i, name := range []string{"east", "west"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newBadDay(t)
			old := d.sites()[i]
			old.Binary = harness.ThirdRelease.Program(t)
			d.start(badDayGuests).thereAndBack()
			restartEast := d.loseEast()
			if r := d.move(d.west, "failover", "vms", "--force"); !harness.Contains(r.Stdout, "0.3.0") {
				t.Errorf("no word that east will return as a primary: %s", r)
			}
			d.addGuest(d.west)
			restartEast()
			if old == d.east { // it cannot tell whether guests wrote after the promotion
				d.demandChoice()
				d.move(d.east, "failback", "vms", "--keep", "west")
			} else {
				d.move(d.east, "failback", "vms")
			}
			d.demandAllBack()
		})
	}
}
