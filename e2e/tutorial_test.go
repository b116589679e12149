package e2e_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// pageStep is a block of commands in a page, and the output that the page shows for it.
type pageStep struct{ commands, shown string }

// pageSteps returns the sh blocks of a page, each with the text block that follows it.
func pageSteps(page string) (steps []pageStep) {
	for _, m := range regexp.MustCompile("(?s)```(sh|text)\n(.*?)```").FindAllStringSubmatch(page, -1) {
		if m[1] == "sh" {
			steps = append(steps, pageStep{commands: m[2]})
		} else {
			steps[len(steps)-1].shown += m[2]
		}
	}
	return steps
}

// check demands each shown line in an output. "..." stands for any text, and a word with a digit for any word, unless
// it names the image.
func (s pageStep) check(output string) error {
	for line := range strings.Lines(s.shown) {
		words := strings.Fields(line)
		for i, word := range words {
			switch {
			case word == "...":
				words[i] = ".*"
			case strings.ContainsAny(word, "0123456789") && !strings.Contains(word, "disk0"):
				words[i] = `\S+`
			default:
				words[i] = regexp.QuoteMeta(word)
			}
		}
		pattern := strings.ReplaceAll(strings.Join(words, " +"), ".* +", ".*")
		if len(words) > 0 && !regexp.MustCompile("(?m)^"+pattern+" *$").MatchString(output) {
			return fmt.Errorf("the page shows\n%sbut the output is\n%s", line, output)
		}
	}
	return nil
}

// readerShell is the one bash into which a reader pastes the blocks of a page.
type readerShell struct {
	t      *testing.T
	input  io.Writer
	output string // the file with all that it has printed
	pasted int
}

func startReaderShell(t *testing.T, dir, natsURL string) *readerShell {
	t.Helper()
	out, err := os.Create(filepath.Join(dir, "shell.log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("bash")
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// The URL keeps a command that lacks its context away from the default address.
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(tidemark)+":"+os.Getenv("PATH"), "TIDEMARK_NATS_URL="+natsURL)
	input, err := cmd.StdinPipe()
	if err := errors.Join(err, cmd.Start(), out.Close()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the shell and its jobs
		_ = cmd.Wait()                                      // it was killed
		keepLog(t, "shell", out.Name())
	})
	// If the test binary dies, the input ends, and the shell takes its jobs with it.
	if _, err := io.WriteString(input, "trap 'kill -9 -$$' EXIT; trap 'failed=1' ERR\n"); err != nil {
		t.Fatal(err)
	}
	return &readerShell{t: t, input: input, output: out.Name()}
}

// paste runs commands. It returns a function that reads what the shell has printed since, and an error if one failed.
func (r *readerShell) paste(commands string) (printed func() string, err error) {
	r.t.Helper()
	r.pasted++
	begin, end := fmt.Sprintf("[begin %d]\n", r.pasted), fmt.Sprintf("[end %d ", r.pasted)
	if _, err := fmt.Fprintf(r.input, "failed=0; printf '%s'; {\n%s} < /dev/null; echo \"%s$failed]\"\n", begin, commands, end); err != nil {
		r.t.Fatal(err)
	}
	printed = func() string {
		_, since, _ := strings.Cut(textOf(r.output), begin)
		return since
	}
	awaitEvery(r.t, fastPoll, waitTimeout, commands, func() error {
		return unless(contains(printed(), end), "it has not ended:\n%s", printed())
	})
	return printed, unless(contains(printed(), end+"0]"), "a command has failed:\n%s", printed())
}

// follow does a step as the page says: it repeats a block whose comment asks for that, and waits for background jobs.
func (r *readerShell) follow(step pageStep) {
	r.t.Helper()
	if contains(step.commands, "# repeat ") {
		await(r.t, waitTimeout, step.commands, func() error {
			printed, err := r.paste(step.commands)
			return errors.Join(err, step.check(printed()))
		})
		return
	}
	printed, err := r.paste(step.commands)
	if err == nil && contains(step.commands, " &\n") {
		await(r.t, waitTimeout, step.commands, func() error { return step.check(printed()) })
	}
	if err := errors.Join(err, step.check(printed())); err != nil {
		r.t.Fatalf("%s%v", step.commands, err)
	}
}

// textOf returns the content of a file, or nothing if it does not exist yet.
func textOf(file string) string {
	text, _ := os.ReadFile(file)
	return string(text)
}

// TestTutorial pastes the blocks of docs/start/tutorial.md into a shell, with other ports, and compares what they print with
// the page. The program has its default timeouts, as it has for a reader.
func TestTutorial(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("SKIPPED: only Linux has all of 127.0.0.0/8, and abstract sockets")
	}
	need(t, "qemu-io")
	page, _, found := strings.Cut(textOf("../docs/start/tutorial.md"), "\n## On real hosts\n")
	if !found {
		t.Fatal("docs/start/tutorial.md lacks the heading at which the session ends")
	}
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
	turningPoint, turns := regexp.MustCompile(`mirror demote|kill -9|mirror resync|touch stop|rm -r`), 0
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
