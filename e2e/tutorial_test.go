package e2e_test

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestTutorial pastes the blocks of docs/start/tutorial.md into a shell, with other ports, and compares what they print with
// the page. The program has its default timeouts, as it has for a reader.
func TestTutorial(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("SKIPPED: only Linux has all of 127.0.0.0/8, and abstract sockets")
	}
	need(t, "qemu-io")
	page := pageBefore(t, "start/tutorial.md", "## On real hosts")
	var ports []string
	for _, shown := range []string{":4322", ":4422", ":8180", ":8280"} {
		_, port, _ := net.SplitHostPort(sitetest.FreeAddress(t))
		ports = append(ports, shown, ":"+port)
	}
	dir := shortDir(t)
	folder := filepath.Join(dir, "tutorial")
	shell := startReaderShell(t, dir, "nats://127.0.0.1"+ports[1])
	t.Cleanup(func() {
		for _, name := range []string{"east", "west", "gateway", "guest"} {
			keepLog(t, name, filepath.Join(folder, name+".log"))
		}
	})
	count := func(file, text string) int { return strings.Count(textOf(filepath.Join(folder, file)), text) }
	turningPoint, turns := regexp.MustCompile(`west failover|kill -9|failback|touch stop|rm -r`), 0
	for _, step := range pageSteps(strings.NewReplacer(ports...).Replace(page)) {
		switch turningPoint.FindString(step.commands) {
		case "":
		case "rm -r":
			turns++
			demandTutorialEnd(t, folder, ports[5], ports[7])
		default: // the guest has written in each phase
			turns++
			before := count("guest.log", "wrote 4096/4096")
			await(t, waitTimeout, "the guest writes before "+step.commands, func() error {
				return unless(count("guest.log", "wrote 4096/4096") > before+1, "%s", tailOf(filepath.Join(folder, "guest.log")))
			})
		}
		shell.follow(step)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 || turns != 5 {
		t.Errorf("%d of 5 turning points were passed, and these files are left beside the shell's log: %v, %v", turns, left, err)
	}
}

// demandTutorialEnd checks, without the page's own commands, that every write was answered and is at both sites.
func demandTutorialEnd(t *testing.T, folder string, dashboardPorts ...string) {
	t.Helper()
	writes, guest := textOf(filepath.Join(folder, "writes")), textOf(filepath.Join(folder, "guest.log"))
	if n := strings.Count(writes, "\n"); n == 0 || strings.Count(guest, "wrote 4096/4096") != n || contains(guest, "failed") {
		t.Fatalf("the guest was given %d writes:\n%s", n, guest)
	}
	for _, name := range []string{"east", "west"} {
		args := []string{"-r", "-f", "raw", "nbd+unix:///vms/db/disk0?socket=" + name + ".sock"}
		for write := range strings.Lines(writes) {
			args = append(args, "-c", strings.Replace(strings.TrimSpace(write), "write", "read -q", 1))
		}
		await(t, waitTimeout, name+" has the guest's data", func() error {
			out, err := tryTool(t, folder, "qemu-io", args...)
			return unless(err == nil, "%v\n%s", err, out)
		})
		checkLog(t, name, filepath.Join(folder, name+".log"))
	}
	for _, port := range dashboardPorts {
		await(t, waitTimeout, "the dashboard shows the directory", func() error {
			_, page := get(t, "http://127.0.0.1"+port)
			return unless(contains(page, "vms/db"), "%s", page)
		})
	}
}
