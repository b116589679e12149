//go:build medium || long

package failover_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// TestPoolFailOverNumbers measures what guests notice of fail-overs. It runs only when TIDEMARK_NUMBERS is set.
func TestPoolFailOverNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	// The load is the same for any number of guests, because both sites and the gateway share one machine.
	const writesPerSecond = 400
	for _, guests := range []int{20, 200} {
		t.Run(fmt.Sprint(guests), func(t *testing.T) {
			d := newBadDay(t)
			d.pace = time.Duration(guests) * time.Second / writesPerSecond
			d.start(guests)
			t.Logf("each guest writes every %v, so its disk may have been away for that much longer than its pause", d.pace)
			var planned, forced, back moveFigures
			for range rounds {
				planned.measure(d, d.west, "failover", "vms")
				d.awaitMirrored(d.west, d.east)
				planned.measure(d, d.east, "failover", "vms")
				d.awaitMirrored(d.east, d.west)
			}
			t.Logf("planned: %s", planned)
			for range rounds {
				restartEast := d.loseEast()
				forced.measure(d, d.west, "failover", "vms", "--force")
				restartEast()
				back.measure(d, d.east, "failback", "vms")
				d.awaitMirrored(d.east, d.west)
			}
			t.Logf("forced: all guests write again %s s after the command's start, with the wait for the gateway; the command takes %s s",
				harness.Ratios(forced.resumed), harness.Ratios(forced.took))
			t.Logf("fail-back: %s", back)
			d.demandAllBack()
		})
	}
}

// moveFigures has seconds, for each run of a command.
type moveFigures struct{ took, longest, usual, resumed []float64 }

func (f moveFigures) String() string {
	return fmt.Sprintf("the longest pause of any guest is %s s, that of the median guest %s s; the command takes %s s",
		harness.Ratios(f.longest), harness.Ratios(f.usual), harness.Ratios(f.took))
}

func (f *moveFigures) measure(d *badDay, to *harness.Site, args ...string) {
	d.t.Helper()
	for _, g := range d.guests {
		g.takeLongestPause()
	}
	began := time.Now()
	p := d.launch(to, args...)
	d.resultOf(p)
	f.took = append(f.took, time.Since(began).Seconds())
	d.demandMoved(to, p)
	var pauses, ends []float64
	for _, g := range d.guests {
		pause := g.takeLongestPause()
		pauses, ends = append(pauses, pause.took.Seconds()), append(ends, pause.ended.Sub(began).Seconds())
	}
	worst := slices.Index(pauses, slices.Max(pauses))
	d.t.Logf("it began at %s; the median guest paused for %.2f s, and %s for %.2f s, until %.1f s after that",
		began.Format(time.StampMilli), harness.Middle(pauses), d.guests[worst].image, pauses[worst], ends[worst])
	f.longest, f.usual, f.resumed = append(f.longest, slices.Max(pauses)), append(f.usual, harness.Middle(pauses)), append(f.resumed, slices.Max(ends))
}
