//go:build medium || long

package mirror_test

import (
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// resumeMax is how soon after the return of a link replay goes on. The program that asks
// takes some of it.
const resumeMax = 2 * time.Second

// resumes fails the test if west, after its link is back, does not apply more than it had
// within the time that it has.
func resumes(t *testing.T, west *harness.Site, dir string, heal func()) {
	t.Helper()
	had := west.Mirror(dir).Position
	heal()
	began := time.Now()
	harness.AwaitEvery(t, harness.FastPoll, harness.WaitTimeout, "west goes on", func() error {
		now, err := west.MirrorNow(dir)
		if err == nil {
			err = harness.Unless(had.Before(now.Position), "west is at %v: %s %s", now.Position, now.State, now.Error)
		}
		return err
	})
	sitetest.Prompt(t, "replay goes on after the link is back", began, resumeMax)
}

// TestLinks lets the link between two sites fail in every way while east goes on being written:
// replay goes on within two seconds of the link's return, and in the end both hold the same, by
// content.
//
// It does not run in parallel, because this process carries the link's packets. If other tests starve it, TCP lengthens
// its retransmission timeout, and one lost packet can silence the link for as long as a dead one.
func TestLinks(t *testing.T) {
	tier.Long(t)
	sitetest.ProductionTimeouts(t)
	east, west, link := harness.CabledPair(t)
	const dir, image = "vms/prod", "vms/prod/a"
	east.CreateImage(image, "16MiB", "--object-size", "1MiB")
	west.Must("mirror", "add", dir)
	harness.AwaitLevel(t, east, west, dir)
	l := harness.NewLoad(t, 16<<20, image)
	l.Pace = 20 * time.Millisecond
	w := l.Start(east)
	w.AwaitWrites(50)

	for _, down := range []time.Duration{500 * time.Millisecond, 4 * time.Second} {
		heal := link.Reset()
		<-time.After(down)
		resumes(t, west, dir, heal)
	}
	sound := func() { link.Become(harness.Weather{}) }
	for _, down := range []time.Duration{time.Second, 5 * time.Second, 12 * time.Second} {
		link.Become(harness.Weather{Hole: true})
		<-time.After(down)
		resumes(t, west, dir, sound)
	}
	for i := range 12 {
		link.Become(harness.Weather{Hole: true})
		<-time.After(time.Duration(100+90*i) * time.Millisecond)
		sound()
		<-time.After(time.Duration(900-70*i) * time.Millisecond)
	}
	resumes(t, west, dir, sound)
	// Of a link's two connections one may still wait for what a hole took. It is asked within a second,
	// and given up three seconds later.
	<-time.After(5 * time.Second)
	west.AwaitState(dir, "replaying")

	slow := harness.Weather{Delay: 100 * time.Millisecond, Loss: 0.02, Rate: 10_000_000 / 8}
	link.Become(slow)
	before := len(west.Lifecycle("stalled"))
	for range 8 {
		<-time.After(time.Second)
		if m := west.Mirror(dir); m.State != "replaying" {
			t.Errorf("over a slow link west is %s: %s", m.State, m.Error)
		}
	}
	if n := len(west.Lifecycle("stalled")); n != before {
		t.Errorf("a slow link was taken for a dead one %d times", n-before)
	}
	far := harness.Weather{Delay: 50 * time.Millisecond} // each of some eight round trips counts
	link.Become(harness.Weather{Hole: true, Delay: far.Delay})
	<-time.After(4 * time.Second)
	resumes(t, west, dir, func() { link.Become(far) })
	sound()
	w.End()
	harness.AwaitLevel(t, east, west, dir)
	l.DemandComplete(west)
	harness.SameContent(t, east, west, image)
}

// TestFirstSyncOverASlowLink copies an image over a link that is slow and lossy, and cut in the
// middle of it: it goes on where it was.
func TestFirstSyncOverASlowLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west, link := harness.CabledPair(t)
	const dir, image = "vms/prod", "vms/prod/a"
	east.CreateImage(image, "12MiB", "--object-size", "1MiB")
	fillImage(t, east, image)
	link.Become(harness.Weather{Delay: 50 * time.Millisecond, Loss: 0.005, Rate: 10_000_000 / 8})
	west.Must("mirror", "add", dir)
	copied := awaitCopied(t, west, 3)
	heal := link.Reset()
	<-time.After(time.Second)
	heal()
	again := awaitCopied(t, west, copied.Progress.Objects)
	if again.Progress.Objects < copied.Progress.Objects {
		t.Errorf("%d objects were copied, %d after the link was cut", copied.Progress.Objects, again.Progress.Objects)
	}
	harness.AwaitLevel(t, east, west, dir)
	harness.SameContent(t, east, west, image)
}
