//go:build medium || long

package node_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

const questionEnd = "[y/N] "

// onTerminal runs a command on a pseudo-terminal, and types what answer returns if it asks. It returns the screen.
func onTerminal(s *harness.Site, answer func() string, line string, env ...string) (code int, screen string) {
	s.T.Helper()
	must := func(err error) {
		if err != nil {
			s.T.Fatal(err)
		}
	}
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	must(err)
	keyboard := os.NewFile(uintptr(fd), "ptmx")
	defer keyboard.Close()
	must(unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	must(err)
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must(err)
	cmd := exec.CommandContext(s.T.Context(), "sh", "-c", `exec "$0" --nats-url "$1" `+line, s.Program(), s.URL())
	cmd.Stdin, cmd.Stdout, cmd.Stderr = terminal, terminal, terminal
	cmd.Env = append(append(os.Environ(), "TIDEMARK_YES="), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	must(cmd.Start())
	must(terminal.Close())
	must(keyboard.SetDeadline(time.Now().Add(harness.WaitTimeout)))
	for buffer := make([]byte, 4096); ; {
		n, err := keyboard.Read(buffer)
		if os.IsTimeout(err) {
			s.T.Fatalf("%s does not end: %s", line, screen)
		} else if err != nil { // the command has ended
			return harness.CodeOf(s.T, cmd.Wait()), screen
		}
		screen += string(buffer[:n])
		if strings.HasSuffix(screen, questionEnd) {
			_, err := keyboard.WriteString(answer())
			must(err)
		}
	}
}

// demandQuestion demands that a command asks once, after some words, and how it ends with an answer.
func demandQuestion(s *harness.Site, line, words, typed string, exit int) {
	s.T.Helper()
	code, screen := onTerminal(s, func() string { return typed }, line)
	if code != exit || strings.Count(screen, questionEnd) != 1 || !harness.Contains(screen, words) {
		s.T.Errorf("%s, answered %q: exit code %d, want %d and %q:\n%s", line, typed, code, exit, words, screen)
	}
}

func demandNoQuestion(s *harness.Site, line string, env ...string) {
	s.T.Helper()
	if code, screen := onTerminal(s, func() string { return "n\n" }, line, env...); code != 0 || harness.Contains(screen, questionEnd) {
		s.T.Errorf("%s: exit code %d:\n%s", line, code, screen)
	}
}

func TestDestructiveCommandsAskOnATerminal(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	for _, name := range []string{"a/disk", "b/1", "b/2", "b/3", "b/4", "b/5"} {
		s.CreateImage("vms/"+name, "2MiB")
	}
	s.Must("snap", "create", "vms/a/disk@s")
	s.Must("mark", "vms/a", "m")
	s.Must("clone", "vms/a", "--at", "m", "vms/clone")
	s.Must("history", "set", "vms/b", "--keep", "1d")
	for _, no := range []string{"n\n", "\n", "yesterday\n", "\x03", "\x04", "y\x04"} {
		demandQuestion(s, "image remove vms/b/1", "deleted at every site", no, harness.ExitRefused)
	}
	for line, words := range map[string]string{
		"image remove vms/b/1 2>/dev/null":                   "deleted at every site",
		"image resize vms/a/disk --size 1MiB --allow-shrink": "its last 1MiB",
		"snap remove vms/a/disk@s":                           "only this snapshot",
		"snap remove vms/...@s":                              "snapshot",
		"snap rollback vms/a/disk@s":                         "written since",
		"restore vms/a --at m":                               "keeps no history",
		"mark --remove vms/a m":                              "the mark",
		"history set vms/... --keep off":                     "vms/b: its history",
		"dir remove --force vms/clone":                       "1 image (2MiB)",
		"journal reset --discard vms/a":                      "not kept",
		"journal discard vms/a old":                          "former journal",
		"backup remove --repo vault 1 2":                     "backup 2",
		"mirror trash remove vms/a/disk":                     "last copy",
		"cluster remove --force n2":                          "only this node",
		"scrub vms/a --trust n2":                             "overwritten",
	} {
		demandQuestion(s, line, words, "n\n", harness.ExitRefused)
	}
	for _, words := range []string{"1 image (2MiB)", "a soft master has not delivered"} {
		demandQuestion(s, "dir remove --force --abandon-undelivered vms/clone", words, "n\n", harness.ExitRefused)
	}
	s.Must("image", "link", "vms/b/1", "second")
	for _, line := range []string{
		"image remove vms/b/second", "history set vms/b --keep 2d", "image resize vms/a/disk --size 3MiB --allow-shrink",
		"image remove vms/b/2 --yes", "image remove vms/b/3 >/dev/null", "image remove vms/b/4 </dev/null",
	} {
		demandNoQuestion(s, line)
	}
	demandNoQuestion(s, "image remove vms/b/5", "TIDEMARK_YES=1")

	const timeout = 5 * time.Second
	late := func() string {
		<-time.After(timeout) // the subject of this test
		return "y\n"
	}
	if code, screen := onTerminal(s, late, fmt.Sprint("image remove vms/b/1 --timeout ", timeout)); code != 0 || !harness.Contains(screen, "removed vms/b/1") {
		t.Errorf("the time at the question has counted: exit code %d:\n%s", code, screen)
	}
}

func TestMirrorCommandsAskOnATerminal(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	for i := range 20 {
		east.Must("dir", "create", fmt.Sprint("vms/d", i))
	}
	east.CreateImage("vms/d0/disk", "1MiB")
	east.CreateImage("vms/d1/disk", "1MiB")
	west.Must("mirror", "add", "vms", "--all")
	for i := range 20 {
		harness.AwaitLevel(t, east, west, fmt.Sprint("vms/d", i))
	}
	demandQuestion(west, "mirror promote --force vms", "(likewise ", "n\n", harness.ExitRefused)
	demandNoQuestion(west, "mirror remove vms/d19")
	demandNoQuestion(west, "mirror resync vms/d18")
	demandNoQuestion(west, "mirror set vms/d17 --keep-removed 7d")
	demandQuestion(west, "mirror set vms/... --keep-removed 1d", "vms/d17: it keeps removed images", "y\n", 0)
	demandQuestion(west, "failover --force vms/d3", "answers", "n\n", harness.ExitRefused)
	demandQuestion(west, "mirror promote --force vms/d0", "site east answers", "y\n", 0)
	west.Mark("vms/d0", 1)
	demandQuestion(west, "mirror resync --keep east vms/d0", "--keep-refused", "n\n", harness.ExitRefused)

	east.Kill()
	demandNoQuestion(west, "mirror promote --force vms/d2")
	demandNoQuestion(west, "failover --force vms/d3")
	demandQuestion(west, "mirror remove vms/d1", "may be the last copy of 1 image", "y\n", 0)
	demandQuestion(west, "mirror remove --force vms/d1", "may be the last one", "n\n", harness.ExitRefused)
	demandQuestion(west, "mirror peer remove vms east", "if it returns, it takes writes", "n\n", harness.ExitRefused)
	demandQuestion(west, "pool remove vms", "may be the last one", "n\n", harness.ExitRefused)
}

func TestEndedReplicaAsksBeforeItAppliesDelayedRemovals(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	dirs := []string{"vms/delayed", "vms/emptied"}
	for _, dir := range dirs {
		east.CreateImage(dir+"/disk", "1MiB")
		west.Must("mirror", "add", dir)
		harness.AwaitLevel(t, east, west, dir)
	}
	west.Must("mirror", "set", "vms/delayed", "--delay", "1h")
	west.Must("mirror", "set", "vms/emptied", "--keep-removed", "1h") // without a trash, the site would delete this copy
	for _, dir := range dirs {
		east.Must("image", "remove", dir+"/disk")
	}
	harness.AwaitLevel(t, east, west, "vms/emptied")
	for _, dir := range dirs {
		east.Must("dir", "remove", dir)
		harness.Await(t, harness.WaitTimeout, "the end of "+dir, func() error {
			shown := west.Must("mirror", "status", dir)
			return harness.Unless(harness.Contains(shown, "removed the directory at"), "%s", shown)
		})
	}
	for _, line := range []string{"mirror promote --force vms/delayed", "mirror set vms/delayed --delay 0s", "mirror set vms/... --delay 0s"} {
		demandQuestion(west, line, "the last copy of 1 image (1MiB)", "n\n", harness.ExitRefused)
	}
	demandNoQuestion(west, "mirror set vms/delayed --delay 1ms")
	west.Must("image", "info", "vms/delayed/disk")
	demandNoQuestion(west, "mirror promote --force vms/emptied")
	if shown := west.Must("mirror", "promote", "--force", "vms/delayed", "-o", "json"); !harness.Contains(shown, "the last copy of 1 image") {
		t.Errorf("a script is not told of the removals: %s", shown)
	}
}
