package plan

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const (
	// outputBytesMax is how much of the end of a program's output is kept.
	outputBytesMax = 4 << 10
	// outputTimeout ends the wait for the output of children that a program has left running.
	outputTimeout = time.Second
)

// Command is a local program with its arguments. No shell reads it, and names reach it only through its environment.
type Command []string

// String returns the command for messages.
func (c Command) String() string { return strings.Join(c, " ") }

// find returns the program's path. A relative one starts at the plan's folder, and a bare name is looked up in PATH.
func (c Command) find(folder string) (string, error) {
	program := c[0]
	if strings.Contains(program, "/") && !filepath.IsAbs(program) {
		program = filepath.Join(folder, program)
	}
	path, err := exec.LookPath(program)
	switch {
	case err == nil:
		return path, nil
	case len(c) == 1 && strings.Contains(c[0], " "):
		return "", fmt.Errorf(`there is no program %q: write a command with arguments as a list, like ["sh", "-c", "..."]`, c[0])
	}
	return "", fmt.Errorf("program %s cannot be run: %w", c[0], errors.Unwrap(err))
}

// errInterpreter is why the kernel refuses a script.
var errInterpreter = errors.New("its first line must name an interpreter, like #!/bin/sh, without a BOM or a Windows line end")

// check finds what would keep the program from starting, and does not run it.
func (c Command) check(folder string) error {
	path, err := c.find(folder)
	if err != nil {
		return err
	}
	head := headOf(path)
	isUTF16 := strings.HasPrefix(head, "\xff\xfe")
	isBinary := strings.Contains(head, "\x00") && !isUTF16
	if head == "" || isBinary {
		return nil
	}

	// It is a script, so its first line must name an interpreter that exists.
	line, _, _ := strings.Cut(head, "\n")
	line, found := strings.CutPrefix(line, "#!")
	interpreter := Command(strings.Fields(line))
	if !found || len(interpreter) == 0 || strings.HasSuffix(line, "\r") {
		return fmt.Errorf("%s: %w", c[0], errInterpreter)
	}
	if _, err := interpreter.find(folder); err != nil {
		return fmt.Errorf("%s: %w", c[0], err)
	}
	return nil
}

// headOf returns the first 256 bytes of a program, which is as much as the kernel reads to find a script's interpreter.
// It returns "" if the file cannot be read, because a program may be executable without being readable.
func headOf(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 256))
	return string(head)
}

// run runs the command, and kills it with its children when ctx ends.
func (c Command) run(ctx context.Context, folder string, env []string) (output string, err error) {
	path, err := c.find(folder)
	if err != nil {
		return "", err
	}
	var end tail
	cmd := exec.CommandContext(ctx, path, c[1:]...)
	cmd.Dir = folder
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdout = &end
	cmd.Stderr = &end
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = outputTimeout
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }

	err = cmd.Run()
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay):
		return end.String(), nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.Is(err, syscall.ENOENT), errors.Is(err, syscall.ENOEXEC):
		err = errInterpreter
	}
	return end.String(), fmt.Errorf("%s: %w", c[0], err)
}

// tail keeps the end of what is written to it.
type tail struct {
	kept []byte
	cut  bool
}

func (t *tail) Write(p []byte) (int, error) {
	t.kept = append(t.kept, p...)
	if extra := len(t.kept) - outputBytesMax; extra > 0 {
		t.kept = t.kept[extra:]
		t.cut = true
	}
	return len(p), nil
}

func (t *tail) String() string {
	text := strings.TrimSpace(strings.ToValidUTF8(string(t.kept), "?"))
	if t.cut {
		return "[...] " + text
	}
	return text
}
