//go:build medium || long

package crash_test

import (
	"fmt"
	"math"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/workload"
)

const (
	killImageBytes = 8 << 20
	killCycles     = 80
	// killDuration ends a run that is slower than it should be: the machine is busy.
	killDuration = 30 * time.Second
)

// sectors makes writes of 512 bytes to 4 MiB (sixteen journal entries), discards and zeroes.
func sectors() workload.Config {
	const sector = 512
	return workload.Config{
		ImageBytes: killImageBytes, BlockBytes: sector, BlocksMax: 64 << 10 / sector,
		LargeMax: 4 << 20 / sector, Zeroes: true,
	}
}

// killer kills one site again and again, at moments of different kinds.
type killer struct {
	t     *testing.T
	site  *harness.Site
	load  *harness.Load
	exact *harness.Exact
	count map[string]int // kills by kind
	warm  func()         // is waited for while clients write
}

// kill is one way to end the process; it leaves a process that is starting or serving.
type kill struct {
	name   string
	weight int
	do     func(*killer)
}

func kills() []kill {
	return []kill{
		{"under writes", 10, (*killer).underWrites},
		{"while it starts", 3, (*killer).whileItStarts},
		{"while it stops", 2, (*killer).whileItStops},
		{"stopped in order", 1, (*killer).inOrder},
		{"under a group snapshot", 3, (*killer).underSnapshot},
	}
}

// TestKill kills a site at random moments (under writes of every size and kind on many
// connections, while it starts and replays, while it stops and takes a checkpoint) and starts it
// again over the same data. Everything that was acknowledged must be there, of a write that was
// not answered all or nothing, at one position over all images of the directory, and what is there
// stays.
//
// It fails when a write is acknowledged as soon as it is queued instead
// of when it is logged (by the journal's writer), when a discard is acknowledged and
// not logged (by its NBD device), when a logged message is damaged, and when the
// parts of a large write are entries by themselves.
//
// It does not show what a power cut does: a killed process loses nothing that the kernel
// has; see powercut_test.go.
//
// TIDEMARK_E2E_LONG=30m lets it run for so long.
func TestKill(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	newKiller(t, sectors()).run(killCycles)
}

// newKiller starts a site with flags, and makes its images.
func newKiller(t *testing.T, writes workload.Config, flags ...string) *killer {
	s := harness.StartSite(t, "east", flags...)
	images := []string{"vms/kill/a", "vms/kill/b"}
	for _, image := range images {
		s.CreateImage(image, fmt.Sprint(killImageBytes), "--object-size", "1MiB")
	}
	const exactImage, exactBytes = "vms/kill/exact", 4 << 20
	s.CreateImage(exactImage, fmt.Sprint(exactBytes), "--object-size", "1MiB")
	return &killer{
		t: t, site: s, load: harness.NewLoadOf(t, writes, images...), exact: harness.NewExact(t, exactImage, exactBytes),
		count: map[string]int{}, warm: func() {},
	}
}

// run kills so many times in a full run, and stops the site.
func (k *killer) run(most int) {
	began, limit, cycles := time.Now(), killDuration, 0
	if long := harness.CourseTime(k.t); long > 0 {
		limit = long
	}
	for time.Since(began) < limit && (cycles < tier.Rounds(most) || limit > killDuration) {
		k.cycle()
		if cycles++; cycles%500 == 0 {
			k.report(cycles, time.Since(began))
		}
	}
	k.report(cycles, time.Since(began))
	k.site.Terminate()
}

func (k *killer) report(cycles int, took time.Duration) {
	writes, bytes := k.load.Work.Written()
	k.t.Logf("%d cycles in %s (%.1f a second): %v; %d writes, %d MiB acknowledged; no violation",
		cycles, took.Round(time.Second), float64(cycles)/took.Seconds(), k.count, writes, bytes>>20)
}

// cycle ends the process in one way, starts it again and verifies the content.
func (k *killer) cycle() {
	k.t.Helper()
	ways, total := kills(), 0
	for _, way := range ways {
		total += way.weight
	}
	at := seeded.Rand(k.t).IntN(total)
	for _, way := range ways {
		if at -= way.weight; at < 0 {
			k.count[way.name]++
			way.do(k)
			break
		}
	}
	k.load.GoOn(k.site)
	k.exact.Check(k.site)
}

// writing sets all clients to work until a few writes were acknowledged. end waits for
// them when their server is gone.
func (k *killer) writing(most int64) (end func()) {
	k.t.Helper()
	w := k.load.Start(k.site)
	k.warm()
	changing := k.exact.Start(k.site)
	w.AwaitWrites(seeded.Rand(k.t).Int64N(most))
	return func() {
		w.Abandon()
		changing.Wait()
	}
}

// underWrites kills the process while clients write.
func (k *killer) underWrites() {
	end := k.writing(150)
	k.site.Kill()
	end()
	k.site.Start()
}

// whileItStarts kills the process under writes, and then before it is ready, a few times.
func (k *killer) whileItStarts() {
	const longestStart = 300 * time.Millisecond
	end := k.writing(20)
	k.site.Kill()
	end()
	for range 1 + seeded.Rand(k.t).IntN(3) {
		p := k.site.Launch()
		k.killWithin(p, longestStart)
	}
	k.site.Start()
}

// whileItStops asks the process to end under writes, which lets it take a checkpoint, and
// kills it before it has.
func (k *killer) whileItStops() {
	const longestStop = 60 * time.Millisecond
	end := k.writing(50)
	k.site.Signal(k.t, syscall.SIGTERM)
	k.killWithin(k.site.Process, longestStop)
	end()
	k.site.Start()
}

// inOrder stops the process under writes.
func (k *killer) inOrder() {
	end := k.writing(50)
	k.site.Terminate()
	end()
	k.site.Start()
}

// killWithin kills a process at a random moment, unless it has ended by then.
func (k *killer) killWithin(p *harness.Process, longest time.Duration) {
	moment := time.NewTimer(time.Duration(seeded.Rand(k.t).Int64N(int64(longest))))
	defer moment.Stop()
	select {
	case <-moment.C:
	case <-p.Ended:
	}
	p.Kill()
}

// underSnapshot makes a snapshot of all images of the directory while clients write, and
// kills the process in the middle of it, or after it. If it was answered it is there; if it
// is there, it holds everything that was acknowledged before it was asked for, at one
// position over all images, and nothing that was submitted after it was answered.
func (k *killer) underSnapshot() {
	k.t.Helper()
	const name, longest = "vms/kill@now", 40 * time.Millisecond
	end := k.writing(100)
	begun := k.load.Work.Tick()
	type outcome struct {
		code int
		at   uint64
	}
	result, answered := make(chan outcome, 1), make(chan struct{})
	go func() {
		defer close(answered)
		r := k.site.Run("snap", "create", name, "--timeout", "2s")
		result <- outcome{r.Code, k.load.Work.Tick()}
	}()
	if seeded.Rand(k.t).IntN(2) == 0 {
		<-answered
	}
	moment := time.NewTimer(time.Duration(seeded.Rand(k.t).Int64N(int64(longest))))
	defer moment.Stop()
	<-moment.C
	k.site.Kill()
	end()
	said := <-result
	k.site.Start()
	if !k.hasSnapshot("vms/kill/a@now") {
		if said.code == 0 {
			k.t.Fatalf("the snapshot %s was made, and is not there", name)
		}
		return
	}
	if said.code != 0 {
		said.at = math.MaxUint64
	}
	k.demandSnapshot(begun, said.at)
	k.site.MustUnused("snap", "remove", name)
}

func (k *killer) hasSnapshot(name string) bool {
	k.t.Helper()
	image, snap, _ := strings.Cut(name, "@")
	for _, s := range harness.Query[[]struct {
		Snapshot string `json:"snapshot"`
	}](k.site, "snap", "list", image) {
		if s.Snapshot == snap {
			return true
		}
	}
	return false
}

// demandSnapshot verifies the content of the snapshot of all images.
func (k *killer) demandSnapshot(begun, ended uint64) {
	k.t.Helper()
	v := k.load.Work.Verify()
	for i, image := range k.load.Images {
		k.site.Contents(image+"@now", func(offset uint64, p []byte) { v.Observe(i, offset, p) })
	}
	if err := v.Between(begun, ended).Prefix(); err != nil {
		k.t.Fatalf("the snapshot: %v", err)
	}
	k.count["snapshots judged"]++
}
