package e2e_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// pageStep is a block of commands in a page, and the output that the page shows for it.
type pageStep struct{ commands, shown string }

// pageSteps returns the sh blocks of a page, each with the text block that follows it.
func pageSteps(page string) (steps []pageStep) {
	for _, m := range regexp.MustCompile("(?s)```(sh|text)\n(.*?)```").FindAllStringSubmatch(page, -1) {
		if m[1] == "sh" {
			steps = append(steps, pageStep{commands: m[2]})
		} else if len(steps) > 0 {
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
		if len(words) > 0 && !regexp.MustCompile("(?m)^ *"+pattern+" *$").MatchString(output) {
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

// startReaderShell starts the shell in a folder. env has further variables, as NAME=VALUE.
func startReaderShell(t *testing.T, dir, natsURL string, env ...string) *readerShell {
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
	cmd.Env = append(cmd.Env, env...)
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

// pageBefore returns a page of docs up to the heading at which its session ends.
func pageBefore(t *testing.T, name, heading string) string {
	t.Helper()
	page, _, found := strings.Cut(textOf("../docs/"+name), "\n"+heading+"\n")
	if !found {
		t.Fatalf("docs/%s lacks the heading %q, at which the session ends", name, heading)
	}
	return page
}
