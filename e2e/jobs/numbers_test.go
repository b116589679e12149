//go:build medium || long

package jobs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/proto/api"
)

// The tests of this file measure, and run only when TIDEMARK_NUMBERS says how many rounds:
//
//	TIDEMARK_NUMBERS=3 go test -tags medium -run 'Test(Commit|History|Moment)Numbers' -timeout 1h -v ./e2e/jobs

// noise writes a file of so many GiB that does not compress.
func noise(t *testing.T, gibibytes int) string {
	t.Helper()
	dir := t.TempDir()
	harness.RunTool(t, dir, "fio", strings.Fields(fmt.Sprintf("--name=noise --filename=noise --rw=write --bs=1M --refill_buffers --randrepeat=0 --size=%dG", gibibytes))...)
	return filepath.Join(dir, "noise")
}

// randomWrites returns how many writes of 4 KiB an image takes in a second.
func randomWrites(t *testing.T, s *harness.Site, image, args string) float64 {
	t.Helper()
	all := strings.Fields("--name=guest --ioengine=nbd --rw=randwrite --bs=4k --iodepth=32 --norandommap --randrepeat=0 --output-format=json " + args)
	return harness.FioReport(t, harness.RunTool(t, t.TempDir(), "fio", append(all, "--uri="+s.URI(image))...)).Write.IOPS
}

// TestCommitNumbers commits 1 GiB over half of a base of 2 GiB, so that neither direction copies less.
func TestCommitNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "fio", "qemu-img", "nbdcopy")
	base, top := noise(t, 2), noise(t, 1)
	// prepare returns a site whose image vms/db/clone has the overlay, on vms/db/disk@base.
	prepare := func(t *testing.T) *harness.Site {
		s := harness.StartSite(t, "east")
		s.CreateImage("vms/db/disk", "2GiB")
		harness.RunTool(t, t.TempDir(), "nbdcopy", "--flush", base, s.URI("vms/db/disk"))
		s.Must("snap", "create", "vms/db/disk@base")
		s.Must("snap", "protect", "vms/db/disk@base")
		s.Must("clone", "vms/db/disk@base", "clone")
		harness.RunTool(t, t.TempDir(), "nbdcopy", "--flush", top, s.URI("vms/db/clone"))
		harness.Settle(t, s, "vms/db")
		return s
	}
	var alone []float64
	beside := map[string][]float64{}
	for range rounds {
		t.Run("alone", func(t *testing.T) {
			theirs, s := qemuCommits(t, base, top), prepare(t)
			began := time.Now()
			s.Must("commit", "vms/db/clone", "--pivot", "--delete")
			harness.Await(t, time.Minute, "one layer", func() error {
				files, err := filepath.Glob(filepath.Join(s.Data(), "replicas", "*", "layers", "*.img"))
				return harness.Unless(err == nil && len(files) == 1, "there are %v", files)
			})
			ours := time.Since(began)
			t.Logf("tidemark %v, qemu-img %v", ours.Round(time.Millisecond), theirs.Round(time.Millisecond))
			alone = append(alone, ours.Seconds()/theirs.Seconds())
		})
		for _, bandwidth := range []string{"0", "32MiB"} {
			t.Run("beside a guest at "+bandwidth, func(t *testing.T) {
				beside[bandwidth] = append(beside[bandwidth], besideACommit(t, prepare(t), bandwidth))
			})
		}
	}
	t.Logf("time of a commit against qemu-img: %s, wanted at most 1.2", harness.Ratios(alone))
	t.Logf("a guest's writes meanwhile: %s, wanted at least 0.67; at 32 MiB/s %s", harness.Ratios(beside["0"]), harness.Ratios(beside["32MiB"]))
}

// qemuCommits returns how long qemu-img takes for the same, from qcow2 into raw.
func qemuCommits(t *testing.T, base, top string) time.Duration {
	t.Helper()
	dir := t.TempDir()
	harness.RunTool(t, dir, "qemu-img", "convert", "-f", "raw", "-O", "raw", base, "base.raw")
	harness.RunTool(t, dir, "qemu-img", "convert", "-f", "raw", "-O", "qcow2", "-B", "base.raw", "-F", "raw", top, "top.qcow2")
	syscall.Sync()
	began := time.Now()
	harness.RunTool(t, dir, "qemu-img", "commit", "top.qcow2")
	took := time.Since(began)
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	return took
}

// besideACommit returns how many writes a guest gets done while its image is merged, against before and after.
func besideACommit(t *testing.T, s *harness.Site, bandwidth string) float64 {
	t.Helper()
	s.Must("commit", "vms/db/clone", "--active", "--delete", "--wait", "--bandwidth", bandwidth)
	guest := func(image string) float64 {
		defer harness.Settle(t, s, "vms/db")
		return randomWrites(t, s, image, "--size=256M --time_based --runtime=3")
	}
	guest("vms/db/clone") // its blocks are allocated from here on
	before := guest("vms/db/clone")
	s.Must("job", "pivot", "vms/db/clone", "--async")
	during := randomWrites(t, s, "vms/db/disk", "--size=256M --time_based --runtime=3")
	job := harness.Query[api.Job](s, "job", "info", "vms/db/disk")
	if job.State == events.JobIsFinalizing {
		s.Must("job", "limit", "vms/db/disk", "0")
		s.Must("job", "wait", "vms/db/disk")
	}
	harness.Settle(t, s, "vms/db")
	after := guest("vms/db/disk")
	t.Logf("%.0f writes/s before, %.0f while %d MiB were merged, %.0f after", before, during, job.Cur>>20, after)
	return 2 * during / (before + after)
}

// TestHistoryNumbers writes in turn to a directory with a history and to one without.
func TestHistoryNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "fio")
	s := harness.StartSite(t, "east")
	directories := []string{"vms/plain", "vms/kept"}
	for _, directory := range directories {
		s.CreateImage(directory+"/disk", "4GiB")
	}
	s.Must("history", "set", "vms/kept", "--keep", "1h")
	for _, load := range []string{"--iodepth=32", "--iodepth=1", "--iodepth=1 --fsync=1"} {
		var all []float64
		for range rounds {
			took := map[string]float64{}
			for _, directory := range directories {
				took[directory] = randomWrites(t, s, directory+"/disk", "--size=4G --time_based --runtime=12 "+load)
				harness.Settle(t, s, directory)
			}
			slices.Reverse(directories)
			all = append(all, took["vms/kept"]/took["vms/plain"])
		}
		t.Logf("writes with a history against without, %s: %s", load, harness.Ratios(all))
	}
}

// TestMomentNumbers clones moments ten minutes back of a sparse image of 100 GiB that takes 1,000 writes a second.
// The twenty minutes of writes before that are played faster, but not so fast that restore points are rarer.
func TestMomentNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "fio")
	const tenMinutes = 600_000 // writes
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/db/disk", "100GiB")
	s.Must("history", "set", "vms/db", "--keep", "48h")
	for range 2 { // a tool may not take as long as both
		randomWrites(t, s, "vms/db/disk", fmt.Sprintf("--size=100G --rate_iops=6000 --number_ios=%d", tenMinutes))
	}
	harness.Settle(t, s, "vms/db")
	head := harness.Query[struct{ Holder api.Status }](s, "dir", "info", "vms/db").Holder.Position.Position
	fio, _ := harness.ToolPath("fio") // it is needed above
	guest := harness.StartProcess(t, "guest", filepath.Join(t.TempDir(), "log"), append(strings.Fields(fio+
		" --name=guest --thread --ioengine=nbd --rw=randwrite --bs=4k --size=100G --norandommap --rate_iops=1000"), "--uri="+s.URI("vms/db/disk"))...)
	defer guest.Kill()
	var seconds []float64
	for round := range 3 * rounds { // across the stretch between two restore points
		at, name := head-tenMinutes+events.Position(round*40_000/(3*rounds)), fmt.Sprint("vms/try", round)
		began := time.Now()
		s.Must("clone", "vms/db", "--at", at.String(), name)
		randomWrites(t, s, name+"/disk", "--size=4k --end_fsync=1")
		seconds = append(seconds, time.Since(began).Seconds())
		s.Must("dir", "remove", name, "--force")
	}
	t.Logf("seconds until a clone has taken a write: %s, wanted under 5 for reading and 10 for writing\n%s", harness.Ratios(seconds), s.Must("history", "vms/db"))
}
