//go:build medium || long

package devices_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/e2e/harness"
)

// TestDeviceRateNumbers compares a device on FUSE with nbdfuse under a loop device, on one gateway.
func TestDeviceRateNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "fio", "nbdfuse", "losetup")
	s, g, h := withDevices(t, "256MiB")
	s.CreateImage("vms/db/other", "256MiB")
	ours, theirs := h.Attach(g, mappedImage), loopOnNBDFuse(t, g.URI("vms/db/other"))
	rate := func(path string, flags ...string) float64 {
		args := append([]string{"--name=device", "--filename=" + path, "--direct=1", "--ioengine=libaio", "--output-format=json"}, flags...)
		job := harness.FioReport(t, harness.RunTool(t, t.TempDir(), "fio", args...))
		return job.Read.IOPS + job.Write.IOPS
	}
	for _, path := range []string{ours, theirs} {
		rate(path, "--rw=write", "--bs=1M", "--end_fsync=1")
	}
	for _, kind := range []string{"randread", "randwrite"} {
		for _, depth := range []string{"1", "32"} {
			flags := []string{"--rw=" + kind, "--iodepth=" + depth, "--bs=4k", "--time_based", "--runtime=2", "--end_fsync=1"}
			var own, shares []float64
			for range rounds {
				own = append(own, rate(ours, flags...))
				shares = append(shares, own[len(own)-1]/rate(theirs, flags...))
			}
			t.Logf("%s of 4 KiB at depth %s: %.0f IOPS, %s times the rate of nbdfuse", kind, depth, harness.Middle(own), harness.Ratios(shares))
		}
	}
}

func loopOnNBDFuse(t *testing.T, uri string) string {
	t.Helper()
	dir := harness.ShortDir(t)
	folder := filepath.Join(dir, "fuse")
	if err := os.Mkdir(folder, 0o700); err != nil {
		t.Fatal(err)
	}
	harness.StartProcess(t, "nbdfuse", filepath.Join(dir, "log"), "nbdfuse", filepath.Join(folder, "disk"), uri)
	t.Cleanup(func() { _ = unix.Unmount(folder, unix.MNT_DETACH) }) // nbdfuse may have failed to mount
	harness.Await(t, harness.WaitTimeout, "nbdfuse serves", func() error { return unix.Access(filepath.Join(folder, "disk"), unix.W_OK) })
	path := strings.TrimSpace(harness.RunTool(t, dir, "losetup", "--find", "--show", "--direct-io=on", filepath.Join(folder, "disk")))
	loop, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = loop.Close() }) // which now removes the device
	harness.RunTool(t, dir, "losetup", "--detach", path)
	return path
}

// TestIdleDeviceNumbers measures the memory of 100 devices that have been used, each in a directory of its own.
func TestIdleDeviceNumbers(t *testing.T) {
	harness.NumbersRounds(t)
	const devices = 100
	s, g, h := withDevices(t, "1MiB")
	for i := range devices {
		s.CreateImage(fmt.Sprint("vms/d", i, "/disk"), "1GiB")
	}
	began := time.Now()
	for i := range devices {
		h.Put(h.Attach(g, fmt.Sprint("vms/d", i, "/disk")), 0, 'a')
	}
	t.Logf("%d devices are mapped and written in %s", devices, harness.Seconds(began))
	time.Sleep(10 * time.Second) // to be idle is what is measured
	pss := func(pid int) float64 {
		text := regexp.MustCompile(`(?m)^Pss: +(\d+) kB`).FindSubmatch(harness.FileOf(t, fmt.Sprintf("/proc/%d/smaps_rollup", pid)))
		kB, _ := strconv.ParseFloat(string(text[1]), 64) // they are digits
		return kB / 1024
	}
	helpers := 0.0
	for _, d := range h.List() {
		helpers += pss(d.PID)
	}
	t.Logf("an idle device costs %.2f MiB of PSS in its helper, and %.2f MiB in the gateway", helpers/devices, pss(g.PID())/devices)
	for _, d := range h.List() {
		h.Unmap(d.Path)
	}
}
