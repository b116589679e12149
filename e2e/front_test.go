package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/workload"
	"tidemark/internal/stream/frontlog"
)

// commits makes the small writes of a database, and now and then one that goes past the front log.
func commits() workload.Config {
	const sector = 512
	return workload.Config{ImageBytes: killImageBytes, BlockBytes: sector, BlocksMax: 8 << 10 / sector, LargeMax: 128 << 10 / sector, Zeroes: true}
}

// shallow keeps one write of a load in flight, so that its writes are answered early however busy the machine is.
func shallow(l *load) *load {
	l.depth = make(chan struct{}, 1)
	return l
}

// awaitFront waits, while clients write, until the front log of a directory has answered all that its mode is for.
func (s *site) awaitFront(dir string) {
	s.t.Helper()
	awaitEvery(s.t, fastPoll, waitTimeout, "the front log of "+dir+" answers", func() error {
		info, err := try[struct {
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
		return unless(f.Flushes > 0 && (f.Mode != frontlog.Answers || f.Early > 0), "it says %+v", f)
	})
}

// ringsOf returns the files in a folder of a site's NATS store: front or refused.
func (s *site) ringsOf(folder string) []string {
	files, _ := filepath.Glob(filepath.Join(s.data(), "nats", folder, "*")) // the pattern is valid
	return files
}

// rescues counts the starts at which a front log had messages that its journal lacked.
func (s *site) rescues() (n int) {
	for _, log := range s.logs {
		text, _ := os.ReadFile(log) // checkLog tells
		n += strings.Count(string(text), `"appended":`) - strings.Count(string(text), `"appended":0`)
	}
	return n
}

// killInFront kills a site whose front log is in use.
func killInFront(s *site, l *load, dir string) {
	s.t.Helper()
	w := l.start(s)
	s.awaitFront(dir)
	s.kill()
	w.abandon()
}

// TestKillWithFrontLog is TestKill with eight sessions whose writes the front log answers before the journal has them.
func TestKillWithFrontLog(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	k := newKiller(t, commits(), "--front-log", "answers")
	shallow(k.load)
	k.warm = func() { k.site.awaitFront("vms/kill") }
	k.run(killCycles / 4)
	t.Logf("%d starts found answered writes in the front log alone", k.site.rescues())
	if left := append(k.site.ringsOf("front"), k.site.ringsOf("refused")...); len(left) > 0 {
		t.Errorf("an orderly stop leaves %v", left)
	}
}

// TestPowerCutWithFrontLog is TestPowerCut while the front log answers: ring and blocks are torn independently.
func TestPowerCutWithFrontLog(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	for _, mode := range []frontlog.Mode{frontlog.Flushes, frontlog.Answers} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			cutPowerOften(t, cutCourse{cuts: sitetest.Rounds(cutCycles / 4), load: commits(), front: mode})
		})
	}
}

// TestFrontLogIsNotPassedOver takes from a killed site the ring that its copy names. The directory stays down until the
// ring is back, or its loss is accepted.
func TestFrontLogIsNotPassedOver(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := startSite(t, "east", "--front-log", "answers")
	s.createImage("vms/prod/a", fmt.Sprint(killImageBytes))
	l := shallow(newLoadOf(t, commits(), "vms/prod/a"))
	killInFront(s, l, "vms/prod")
	file := s.ringsOf("front")[0]
	read := func() []byte {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return content
	}
	earlier := read()
	s.start()
	l.goOn(s)
	killInFront(s, l, "vms/prod")
	right := read()
	startWith := func(ring []byte) {
		s.kill()
		_ = os.Remove(file) // it may have been refused
		if ring != nil {
			if err := os.WriteFile(file, ring, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		s.start()
	}
	for _, wrong := range [][]byte{nil, earlier, right[:1<<20]} {
		startWith(wrong)
		awaitLost(t, s, "vms/prod")
		refuseOpen(t, s, "vms/prod/a")
	}
	refused := s.ringsOf("refused")
	if status := s.run("status"); len(refused) != 1 || !contains(status.stdout, refused[0]) {
		t.Errorf("refused are %v: %s", refused, status)
	}
	if r := runCommand(t, right, "decode"); r.code != 0 || !contains(r.stdout, `"kind":"batch"`) {
		t.Errorf("a front log is not decoded: %s", r.stderr)
	}
	startWith(right)
	l.goOn(s)

	killInFront(s, l, "vms/prod")
	startWith(nil)
	awaitLost(t, s, "vms/prod")
	s.must("journal", "reset", "vms/prod")
	if err := l.checkImages(s).Prefix(); err != nil {
		t.Error(err)
	}
}

// TestReleasedVersionStopsAtAFrontLog goes back to a version that would claim a tag in the place of answered writes.
func TestReleasedVersionStopsAtAFrontLog(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	old := firstRelease.program(t)
	s := startSite(t, "east", "--front-log", "answers")
	s.createImage("vms/prod/a", fmt.Sprint(killImageBytes))
	l := shallow(newLoadOf(t, commits(), "vms/prod/a"))
	killInFront(s, l, "vms/prod")
	s.binary, s.flags = old, nil
	s.start()
	await(t, waitTimeout, "the released version says why it does not open the directory", func() error {
		return unless(contains(s.lastWords(), refusedFormat), "%s", s.lastWords())
	})
	refuseOpen(t, s, "vms/prod/a")
	s.kill()
	s.binary = ""
	s.start()
	l.goOn(s)
}

// TestOldFramesStayOutOfNewJournals has a journal reset, demoted and replaced by a resync, each time with a ring in use
// just before and a kill just after.
func TestOldFramesStayOutOfNewJournals(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, image = "vms/prod", "vms/prod/a"
	east, west := startSite(t, "east", "--front-log", "answers"), startSite(t, "west", "--front-log", "answers")
	peers(t, "vms", east, west)
	east.createImage(image, fmt.Sprint(killImageBytes))
	l := shallow(newLoadOf(t, commits(), image))
	busy := func(s *site) {
		w := l.start(s)
		s.awaitFront(dir)
		w.end()
	}
	restart := func(s *site) {
		s.kill()
		s.start()
		if refused := s.ringsOf("refused"); len(refused) > 0 {
			t.Fatalf("%s has refused %v", s.name, refused)
		}
	}
	busy(east)
	east.must("journal", "reset", dir)
	restart(east)
	l.demandComplete(east)

	west.must("mirror", "add", dir)
	awaitLevel(t, east, west, dir)
	busy(east)
	east.mustUnused("mirror", "demote", dir)
	restart(east)
	west.promote(dir)
	l.demandComplete(west)

	busy(west)
	awaitLevel(t, west, east, dir)
	east.must("mirror", "promote", dir, "--force")
	conn := west.dial(image)
	for range 64 {
		if err := conn.WriteAt(context.Background(), []byte("given up"), seeded.Rand(t).Uint64N(1<<20), true); err != nil {
			t.Fatal(err)
		}
	}
	hangUp(conn)
	busy(east)
	restart(west)
	west.mustUnused("mirror", "demote", dir)
	west.mustUnless("the demotion is under way", "mirror", "resync", dir)
	awaitLevel(t, east, west, dir)
	restart(west)
	awaitLevel(t, east, west, dir)
	l.demandComplete(west)
}
