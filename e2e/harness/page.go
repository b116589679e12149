package harness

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

// PageStep is a block of commands in a page, and the output that the page shows for it.
type PageStep struct{ Commands, Shown string }

// PageSteps returns the sh blocks of a page, each with the text block that follows it.
func PageSteps(page string) (steps []PageStep) {
	for _, m := range regexp.MustCompile("(?s)```(sh|text)\n(.*?)```").FindAllStringSubmatch(page, -1) {
		if m[1] == "sh" {
			steps = append(steps, PageStep{Commands: m[2]})
		} else if len(steps) > 0 {
			steps[len(steps)-1].Shown += m[2]
		}
	}
	return steps
}

// Check demands each shown line in an output. "..." stands for any text, and a word with a digit for any word, unless
// it names the image.
func (s PageStep) Check(output string) error {
	for line := range strings.Lines(s.Shown) {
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

// ReaderShell is the one bash into which a reader pastes the blocks of a page.
type ReaderShell struct {
	t      *testing.T
	input  io.Writer
	Output string // the file with all that it has printed
	pasted int
}

// StartReaderShell starts the shell in a folder. env has further variables, as NAME=VALUE.
func StartReaderShell(t *testing.T, dir, natsURL string, env ...string) *ReaderShell {
	t.Helper()
	out, err := os.Create(filepath.Join(dir, "shell.log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("bash")
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// The URL keeps a command that lacks its context away from the default address.
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(Program)+":"+os.Getenv("PATH"), "TIDEMARK_NATS_URL="+natsURL)
	cmd.Env = append(cmd.Env, env...)
	input, err := cmd.StdinPipe()
	if err := errors.Join(err, cmd.Start(), out.Close()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the shell and its jobs
		_ = cmd.Wait()                                      // it was killed
		KeepLog(t, "shell", out.Name())
	})
	// If the test binary dies, the input ends, and the shell takes its jobs with it.
	if _, err := io.WriteString(input, "trap 'kill -9 -$$' EXIT; trap 'failed=1' ERR\n"); err != nil {
		t.Fatal(err)
	}
	return &ReaderShell{t: t, input: input, Output: out.Name()}
}

// paste runs commands. It returns a function that reads what the shell has printed since, and an error if one failed.
func (r *ReaderShell) paste(commands string) (printed func() string, err error) {
	r.t.Helper()
	r.pasted++
	begin, end := fmt.Sprintf("[begin %d]\n", r.pasted), fmt.Sprintf("[end %d ", r.pasted)
	if _, err := fmt.Fprintf(r.input, "failed=0; printf '%s'; {\n%s} < /dev/null; echo \"%s$failed]\"\n", begin, commands, end); err != nil {
		r.t.Fatal(err)
	}
	printed = func() string {
		_, since, _ := strings.Cut(TextOf(r.Output), begin)
		return since
	}
	AwaitEvery(r.t, FastPoll, WaitTimeout, commands, func() error {
		return Unless(Contains(printed(), end), "it has not ended:\n%s", printed())
	})
	return printed, Unless(Contains(printed(), end+"0]"), "a command has failed:\n%s", printed())
}

// Follow does a step as the page says: it repeats a block whose comment asks for that, and waits for background jobs.
func (r *ReaderShell) Follow(step PageStep) {
	r.t.Helper()
	if Contains(step.Commands, "# repeat ") {
		Await(r.t, WaitTimeout, step.Commands, func() error {
			printed, err := r.paste(step.Commands)
			return errors.Join(err, step.Check(printed()))
		})
		return
	}
	printed, err := r.paste(step.Commands)
	if err == nil && Contains(step.Commands, " &\n") {
		Await(r.t, WaitTimeout, step.Commands, func() error { return step.Check(printed()) })
	}
	if err := errors.Join(err, step.Check(printed())); err != nil {
		r.t.Fatalf("%s%v", step.Commands, err)
	}
}

// TextOf returns the content of a file, or nothing if it does not exist yet.
func TextOf(file string) string {
	text, _ := os.ReadFile(file)
	return string(text)
}

// PageBefore returns a page of docs up to the heading at which its session ends.
func PageBefore(t *testing.T, name, heading string) string {
	t.Helper()
	page, _, found := strings.Cut(TextOf("../../docs/"+name), "\n"+heading+"\n")
	if !found {
		t.Fatalf("docs/%s lacks the heading %q, at which the session ends", name, heading)
	}
	return page
}
