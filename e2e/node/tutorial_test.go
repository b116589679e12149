//go:build medium || long

package node_test

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestTutorial pastes the blocks of docs/start/tutorial.md into a shell, with other ports, and compares what they print with
// the page. The program has its default timeouts, as it has for a reader.
func TestTutorial(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("SKIPPED: only Linux has all of 127.0.0.0/8, and abstract sockets")
	}
	harness.Need(t, "qemu-io")
	page := harness.PageBefore(t, "start/tutorial.md", "## On real hosts")
	var ports []string
	for _, shown := range []string{":4322", ":4422", ":8180", ":8280"} {
		_, port, _ := net.SplitHostPort(sitetest.FreeAddress(t))
		ports = append(ports, shown, ":"+port)
	}
	dir := harness.ShortDir(t)
	folder := filepath.Join(dir, "tutorial")
	shell := harness.StartReaderShell(t, dir, "nats://127.0.0.1"+ports[1])
	t.Cleanup(func() {
		for _, name := range []string{"east", "west", "gateway", "guest"} {
			harness.KeepLog(t, name, filepath.Join(folder, name+".log"))
		}
	})
	count := func(file, text string) int { return strings.Count(harness.TextOf(filepath.Join(folder, file)), text) }
	turningPoint, turns := regexp.MustCompile(`west failover|kill -9|failback|touch stop|rm -r`), 0
	for _, step := range harness.PageSteps(strings.NewReplacer(ports...).Replace(page)) {
		switch turningPoint.FindString(step.Commands) {
		case "":
		case "rm -r":
			turns++
			demandTutorialEnd(t, folder, ports[5], ports[7])
		default: // the guest has written in each phase
			turns++
			before := count("guest.log", "wrote 4096/4096")
			harness.Await(t, harness.WaitTimeout, "the guest writes before "+step.Commands, func() error {
				return harness.Unless(count("guest.log", "wrote 4096/4096") > before+1, "%s", harness.TailOf(filepath.Join(folder, "guest.log")))
			})
		}
		shell.Follow(step)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 || turns != 5 {
		t.Errorf("%d of 5 turning points were passed, and these files are left beside the shell's log: %v, %v", turns, left, err)
	}
}

// demandTutorialEnd checks, without the page's own commands, that every write was answered and is at both sites.
func demandTutorialEnd(t *testing.T, folder string, dashboardPorts ...string) {
	t.Helper()
	writes, guest := harness.TextOf(filepath.Join(folder, "writes")), harness.TextOf(filepath.Join(folder, "guest.log"))
	if n := strings.Count(writes, "\n"); n == 0 || strings.Count(guest, "wrote 4096/4096") != n || harness.Contains(guest, "failed") {
		t.Fatalf("the guest was given %d writes:\n%s", n, guest)
	}
	for _, name := range []string{"east", "west"} {
		args := []string{"-r", "-f", "raw", "nbd+unix:///vms/db/disk0?socket=" + name + ".sock"}
		for write := range strings.Lines(writes) {
			args = append(args, "-c", strings.Replace(strings.TrimSpace(write), "write", "read -q", 1))
		}
		harness.Await(t, harness.WaitTimeout, name+" has the guest's data", func() error {
			out, err := harness.TryTool(t, folder, "qemu-io", args...)
			return harness.Unless(err == nil, "%v\n%s", err, out)
		})
		harness.CheckLog(t, name, filepath.Join(folder, name+".log"))
	}
	for _, port := range dashboardPorts {
		harness.Await(t, harness.WaitTimeout, "the dashboard shows the directory", func() error {
			_, page := harness.Get(t, "http://127.0.0.1"+port)
			return harness.Unless(harness.Contains(page, "vms/db"), "%s", page)
		})
	}
}
