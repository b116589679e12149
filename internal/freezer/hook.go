package freezer

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// complaintBytesMax is how much of the end of a hook's standard error is reported.
const complaintBytesMax = 512

// errNotStarted means that a hook has done nothing.
var errNotStarted = errors.New("it was not started")

// listHooks returns the sorted names of the hooks in a folder: its executable files, except those that editors and
// package managers leave.
func listHooks(folder string) (names []string, err error) {
	entries, err := os.ReadDir(folder)
	if err != nil {
		return nil, fmt.Errorf("list the hooks: %w", err)
	}
	for _, e := range entries {
		name := e.Name()
		ending := filepath.Ext(e.Name())
		ofEditor := name[0] == '.' || strings.HasSuffix(name, "~")
		ofPackageManager := strings.HasPrefix(ending, ".dpkg-") || strings.HasPrefix(ending, ".rpm")
		if ofEditor || ofPackageManager {
			continue
		}
		info, err := os.Stat(filepath.Join(folder, name))
		if err != nil {
			return nil, fmt.Errorf("list the hooks: %w", err)
		}
		if info.Mode().IsRegular() && info.Mode()&0o111 != 0 {
			names = append(names, name)
		}
	}
	return names, nil
}

// checkOwner returns an error if a user other than root and this process's user can change a file or folder. That user
// could otherwise make this process run any program as a hook.
func checkOwner(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	trustedOwner := ok && (stat.Uid == 0 || int(stat.Uid) == os.Geteuid())
	othersMayWrite := info.Mode()&0o022 != 0
	if !trustedOwner || othersMayWrite {
		return fmt.Errorf("other users can change %s: give it to root, and run chmod go-w on it", path)
	}
	return nil
}

// inheritableLock creates and locks a file. The lock lasts until all processes that have inherited the file have ended.
func inheritableLock(path string) (*os.File, error) {
	file, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// hook is one program's part in a freeze.
type hook struct {
	program string
	folder  string // its working folder
	images  []string
	env     []string
	log     *slog.Logger
	frozen  []string // the images that its freeze has printed
}

func (h *hook) name() string { return filepath.Base(h.program) }

// thaw runs the hook with the argument "thaw", and returns the images that the hook reports as having been still
// frozen. A hook whose program was removed counts as thawed, so an operator can give up a thaw that always fails by
// removing the program.
func (h *hook) thaw(ctx context.Context) (held []string, err error) {
	if _, err := os.Lstat(h.program); errors.Is(err, fs.ErrNotExist) {
		h.log.Error("a hook was removed before its thaw", "hook", h.name(), "images", h.images)
		return nil, nil
	}
	return h.run(ctx, "thaw")
}

// run runs the hook with a verb, "freeze" or "thaw", and the images as its arguments. It returns the images whose names
// the hook has printed. The hook's process gets the open files in inherited.
//
// The output goes to unlinked files instead of pipes. With a pipe, run would have to wait for the hook's children, and
// the death of this process would kill a hook in the middle of its thaw.
func (h *hook) run(ctx context.Context, verb string, inherited ...*os.File) (printed []string, err error) {
	var output [2]*os.File
	for i := range output {
		if output[i], err = os.CreateTemp(h.folder, ".output"); err == nil {
			defer func() { _ = output[i].Close() }() // this process only reads it
			err = os.Remove(output[i].Name())
		}
		if err != nil {
			return nil, fmt.Errorf("hook %s %s: %w: %w", h.name(), verb, errNotStarted, err)
		}
	}
	stdout, stderr := output[0], output[1]

	cmd := exec.Command(h.program, append([]string{verb}, h.images...)...)
	cmd.Dir = h.folder
	cmd.Env = h.env
	cmd.Stdout = stdout
	cmd.Stderr = stderr
	cmd.ExtraFiles = inherited
	err = runGroup(ctx, cmd)
	switch complaint := endOf(stderr); {
	case err != nil && complaint != "":
		return nil, fmt.Errorf("hook %s %s: %w: %s", h.name(), verb, err, complaint)
	case err != nil:
		return nil, fmt.Errorf("hook %s %s: %w", h.name(), verb, err)
	case complaint != "":
		h.log.Info("a hook has a remark", "hook", h.name(), "verb", verb, "text", complaint)
	}

	lines := bufio.NewScanner(io.NewSectionReader(stdout, 0, messageBytesMax))
	for lines.Scan() {
		if line := strings.TrimSpace(lines.Text()); slices.Contains(h.images, line) {
			printed = append(printed, line)
		}
	}
	return printed, nil
}

// runGroup runs a command in a new process group, and kills the group if the command fails or ctx ends. It does not
// wait for the killed processes, because a process that is freezing or thawing a file system inside the kernel ignores
// the signal. It refuses a program that other users could have changed.
func runGroup(ctx context.Context, cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	err := cmp.Or(context.Cause(ctx), checkOwner(filepath.Dir(cmd.Path)), checkOwner(cmd.Path))
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errNotStarted, err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case err = <-ended:
	case <-ctx.Done():
		err = fmt.Errorf("it was killed before it had finished: %w", context.Cause(ctx))
	}
	if err != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the group may be empty
	}
	return err
}

// endOf returns the end of a file's text, as one line.
func endOf(file *os.File) string {
	info, err := file.Stat()
	if err != nil {
		return ""
	}
	tail := io.NewSectionReader(file, max(0, info.Size()-complaintBytesMax), complaintBytesMax)
	text, _ := io.ReadAll(tail) // any part helps
	words := strings.Fields(strings.ToValidUTF8(string(text), ""))
	return strings.Join(words, " ")
}
