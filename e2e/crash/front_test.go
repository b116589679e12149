//go:build medium || long

package crash_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/workload"
	"tidemark/internal/stream/frontlog"
)

// commits makes the small writes of a database, and now and then one that goes past the front log.
func commits() workload.Config {
	const sector = 512
	return workload.Config{ImageBytes: killImageBytes, BlockBytes: sector, BlocksMax: 8 << 10 / sector, LargeMax: 128 << 10 / sector, Zeroes: true}
}

// shallow keeps one write of a load in flight, so that its writes are answered early however busy the machine is.
func shallow(l *harness.Load) *harness.Load {
	l.Depth = make(chan struct{}, 1)
	return l
}

// awaitFront waits, while clients write, until the front log of a directory has answered all that its mode is for.
func awaitFront(s *harness.Site, dir string) {
	s.T.Helper()
	harness.AwaitEvery(s.T, harness.FastPoll, harness.WaitTimeout, "the front log of "+dir+" answers", func() error {
		info, err := harness.Try[struct {
			FrontLog struct {
				Mode    frontlog.Mode `json:"mode"`
				Early   int           `json:"messages_answered_early"`
				Flushes int           `json:"flushes"`
			} `json:"front_log"`
		}](s, "journal", "info", dir)
		if err != nil {
			return err
		}
		f := info.FrontLog
		return harness.Unless(f.Flushes > 0 && (f.Mode != frontlog.Answers || f.Early > 0), "it says %+v", f)
	})
}

// ringsOf returns the files in a folder of a site's NATS store: front or refused.
func ringsOf(s *harness.Site, folder string) []string {
	files, _ := filepath.Glob(filepath.Join(s.Data(), "nats", folder, "*")) // the pattern is valid
	return files
}

// rescues counts the starts at which a front log had messages that its journal lacked.
func rescues(s *harness.Site) (n int) {
	for _, log := range s.Logs {
		text, _ := os.ReadFile(log) // CheckLog tells
		n += strings.Count(string(text), `"appended":`) - strings.Count(string(text), `"appended":0`)
	}
	return n
}

// killInFront kills a site whose front log is in use.
func killInFront(s *harness.Site, l *harness.Load, dir string) {
	s.T.Helper()
	w := l.Start(s)
	awaitFront(s, dir)
	s.Kill()
	w.Abandon()
}

// TestKillWithFrontLog is TestKill with eight sessions whose writes the front log answers before the journal has them.
func TestKillWithFrontLog(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	k := newKiller(t, commits(), "--front-log", "answers")
	shallow(k.load)
	k.warm = func() { awaitFront(k.site, "vms/kill") }
	k.run(killCycles / 4)
	t.Logf("%d starts found answered writes in the front log alone", rescues(k.site))
	if left := append(ringsOf(k.site, "front"), ringsOf(k.site, "refused")...); len(left) > 0 {
		t.Errorf("an orderly stop leaves %v", left)
	}
}

// TestPowerCutWithFrontLog is TestPowerCut while the front log answers: ring and blocks are torn independently.
func TestPowerCutWithFrontLog(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	for _, mode := range []frontlog.Mode{frontlog.Flushes, frontlog.Answers} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			cutPowerOften(t, cutCourse{cuts: tier.Rounds(cutCycles / 4), load: commits(), front: mode})
		})
	}
}

// TestFrontLogIsNotPassedOver takes from a killed site the ring that its copy names. The directory stays down until the
// ring is back, or its loss is accepted.
func TestFrontLogIsNotPassedOver(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east", "--front-log", "answers")
	s.CreateImage("vms/prod/a", fmt.Sprint(killImageBytes))
	l := shallow(harness.NewLoadOf(t, commits(), "vms/prod/a"))
	killInFront(s, l, "vms/prod")
	file := ringsOf(s, "front")[0]
	read := func() []byte {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return content
	}
	earlier := read()
	s.Start()
	l.GoOn(s)
	killInFront(s, l, "vms/prod")
	right := read()
	startWith := func(ring []byte) {
		s.Kill()
		_ = os.Remove(file) // it may have been refused
		if ring != nil {
			if err := os.WriteFile(file, ring, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		s.Start()
	}
	for _, wrong := range [][]byte{nil, earlier, right[:1<<20]} {
		startWith(wrong)
		harness.AwaitLost(t, s, "vms/prod")
		harness.RefuseOpen(t, s, "vms/prod/a")
	}
	refused := ringsOf(s, "refused")
	if status := s.Run("status"); len(refused) != 1 || !harness.Contains(status.Stdout, refused[0]) {
		t.Errorf("refused are %v: %s", refused, status)
	}
	if r := harness.RunCommand(t, right, "decode"); r.Code != 0 || !harness.Contains(r.Stdout, `"kind":"batch"`) {
		t.Errorf("a front log is not decoded: %s", r.Stderr)
	}
	startWith(right)
	l.GoOn(s)

	killInFront(s, l, "vms/prod")
	startWith(nil)
	harness.AwaitLost(t, s, "vms/prod")
	s.Must("journal", "reset", "vms/prod")
	if err := l.CheckImages(s).Prefix(); err != nil {
		t.Error(err)
	}
}

// TestOldFramesStayOutOfNewJournals has a journal reset, demoted and replaced by a resync, each time with a ring in use
// just before and a kill just after.
func TestOldFramesStayOutOfNewJournals(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir, image = "vms/prod", "vms/prod/a"
	east, west := harness.StartSite(t, "east", "--front-log", "answers"), harness.StartSite(t, "west", "--front-log", "answers")
	harness.Peers(t, "vms", east, west)
	east.CreateImage(image, fmt.Sprint(killImageBytes))
	l := shallow(harness.NewLoadOf(t, commits(), image))
	busy := func(s *harness.Site) {
		w := l.Start(s)
		awaitFront(s, dir)
		w.End()
	}
	restart := func(s *harness.Site) {
		s.Kill()
		s.Start()
		if refused := ringsOf(s, "refused"); len(refused) > 0 {
			t.Fatalf("%s has refused %v", s.Name, refused)
		}
	}
	busy(east)
	east.Must("journal", "reset", dir)
	restart(east)
	l.DemandComplete(east)

	west.Must("mirror", "add", dir)
	harness.AwaitLevel(t, east, west, dir)
	busy(east)
	east.MustUnused("mirror", "demote", dir)
	restart(east)
	west.Promote(dir)
	l.DemandComplete(west)

	busy(west)
	harness.AwaitLevel(t, west, east, dir)
	east.Must("mirror", "promote", dir, "--force")
	conn := west.Dial(image)
	for range 64 {
		if err := conn.WriteAt(context.Background(), []byte("given up"), seeded.Rand(t).Uint64N(1<<20), true); err != nil {
			t.Fatal(err)
		}
	}
	harness.HangUp(conn)
	busy(east)
	restart(west)
	west.MustUnused("mirror", "demote", dir)
	west.MustUnless("the demotion is under way", "mirror", "resync", dir)
	harness.AwaitLevel(t, east, west, dir)
	restart(west)
	harness.AwaitLevel(t, east, west, dir)
	l.DemandComplete(west)
}
