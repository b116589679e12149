package harness

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

const (
	stopTimeout = 60 * time.Second
	logShown    = 6 << 10 // bytes of a log that a failed test prints
)

// Process is one child: `tidemark serve` as a rule.
type Process struct {
	Name  string
	Log   string // file that holds its stderr, of all its starts
	Cmd   *exec.Cmd
	Out   ReadyLine
	Ended chan struct{} // closed when it was reaped; then err says how it ended
	Err   error
}

// StartProcess starts the program under test, by a whole command. It is killed, if it still runs, when the
// test ends; its log is kept if the test failed.
func StartProcess(t testing.TB, name, log string, command ...string) *Process {
	t.Helper()
	return StartCommand(t, name, log, exec.Command(command[0], command[1:]...))
}

// StartCommand is StartProcess for a command that has been given more than its words.
func StartCommand(t testing.TB, name, log string, cmd *exec.Cmd) *Process {
	t.Helper()
	t.Cleanup(func() { KeepLog(t, name, log) })
	out, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	p := &Process{Name: name, Log: log, Cmd: cmd, Ended: make(chan struct{})}
	p.Out.Found = make(chan string, 1)
	p.Cmd.Stdout, p.Cmd.Stderr = &p.Out, out
	p.Cmd.SysProcAttr = ChildAttributes()
	started := make(chan error)
	go func() {
		// Pdeathsig is about the thread that started the child: it stays until the end.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := p.Cmd.Start()
		started <- err
		if err == nil {
			p.Err = p.Cmd.Wait()
		}
		_ = out.Close() // the child wrote it
		close(p.Ended)
	}()
	if err := <-started; err != nil {
		t.Fatalf("start %s: %v", name, err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			p.keepStacks(t)
		}
		p.Kill()
	})
	return p
}

// keepStacks ends a process that still runs, and keeps its goroutines' stacks: a log does not say what hangs.
func (p *Process) keepStacks(t testing.TB) {
	before, err := os.Stat(p.Log)
	if err != nil || p.Cmd.Process.Signal(syscall.SIGCONT) != nil || p.Cmd.Process.Signal(syscall.SIGQUIT) != nil {
		return
	}
	select {
	case <-p.Ended:
	case <-time.After(stacksTimeout): // it is no Go program, or its disk is stalled
	}
	if text, err := os.ReadFile(p.Log); err == nil && int64(len(text)) > before.Size() {
		sitetest.KeepLog(t, p.Name+"-stacks", string(text[before.Size():]))
		_ = os.Truncate(p.Log, before.Size()) // else the stacks are shown as the log's end
	}
}

const stacksTimeout = 3 * time.Second

// ReadyLine is a writer that finds the line which starts with "ready".
type ReadyLine struct {
	mu    sync.Mutex
	text  bytes.Buffer
	Found chan string
	told  bool
}

// Write implements io.Writer.
func (r *ReadyLine) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.text.Write(p)
	for line := range strings.Lines(r.text.String()) {
		if !r.told && strings.HasPrefix(line, "ready") && strings.HasSuffix(line, "\n") {
			r.told = true
			r.Found <- strings.TrimSpace(line)
		}
	}
	return len(p), nil
}

func (r *ReadyLine) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.String()
}

// AwaitReady returns the ready line as its KEY=VALUE pairs.
func (p *Process) AwaitReady(t testing.TB) map[string]string {
	t.Helper()
	limit := time.NewTimer(WaitTimeout)
	defer limit.Stop()
	select {
	case line := <-p.Out.Found:
		values := map[string]string{}
		for field := range strings.FieldsSeq(line) {
			if key, value, ok := strings.Cut(field, "="); ok {
				values[key] = value
			}
		}
		return values
	case <-p.Ended:
		t.Fatalf("%s ended before it was ready: %v\n%s", p.Name, p.Err, p.LastWords())
	case <-limit.C:
		t.Fatalf("%s is not ready within %s\n%s", p.Name, WaitTimeout, p.LastWords())
	}
	return nil
}

// Kill ends the process as SIGKILL does, and reaps it.
func (p *Process) Kill() {
	_ = p.Cmd.Process.Signal(syscall.SIGCONT) // a stopped one is killed as well; harmless
	_ = p.Cmd.Process.Kill()                  // an error says that it has ended
	<-p.Ended
}

// Stop asks the process to end and returns its exit code.
func (p *Process) Stop(t testing.TB) int {
	t.Helper()
	p.Signal(t, syscall.SIGTERM)
	return p.ExitCode(t)
}

// ExitCode waits for the end of the process.
func (p *Process) ExitCode(t testing.TB) int {
	t.Helper()
	limit := time.NewTimer(stopTimeout)
	defer limit.Stop()
	select {
	case <-p.Ended:
	case <-limit.C:
		t.Fatalf("%s does not end within %s\n%s", p.Name, stopTimeout, p.LastWords())
	}
	return CodeOf(t, p.Err)
}

func CodeOf(t testing.TB, err error) int {
	t.Helper()
	var exit *exec.ExitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &exit):
		return exit.ExitCode()
	}
	t.Fatal(err)
	return 0
}

func (p *Process) Signal(t testing.TB, s syscall.Signal) {
	t.Helper()
	if err := p.Cmd.Process.Signal(s); err != nil {
		t.Fatalf("signal %s to %s: %v", s, p.Name, err)
	}
}

func (p *Process) PID() int { return p.Cmd.Process.Pid }

func (p *Process) LastWords() string { return TailOf(p.Log) }

func TailOf(file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("--- the end of %s\n%s", filepath.Base(file), text[max(0, len(text)-logShown):])
}

// CheckLog fails the test if a log says that the program is broken, and keeps the log
// of a test that failed. NATS may refuse the subjects that contain one of revoked.
func CheckLog(t testing.TB, name, file string, revoked ...string) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Error(err)
		return
	}
	for _, line := range refusedByNATS(string(text)) {
		if !slices.ContainsFunc(revoked, func(part string) bool { return strings.Contains(line, part) }) {
			t.Errorf("%s: %s", filepath.Base(file), line)
		}
	}
	for _, bad := range []string{"WARNING: DATA RACE", "panic: ", "fatal error: ", "impossible transition", sitetest.BrokenInvariant} {
		if at := bytes.Index(text, []byte(bad)); at >= 0 {
			t.Errorf("%s says %q:\n%s", filepath.Base(file), bad, text[at:min(len(text), at+logShown)])
		}
	}
	KeepLog(t, name, file)
}

// keptLogs has the paths of the logs that were kept already.
var keptLogs sync.Map

// KeepLog saves a log, once, if the test has failed.
func KeepLog(t testing.TB, name, file string) {
	if !t.Failed() {
		return
	}
	if _, kept := keptLogs.LoadOrStore(file, true); !kept {
		text, _ := os.ReadFile(file) // a process that never started has none
		sitetest.KeepLog(t, name, string(text))
	}
}

// refusedByNATS returns the lines of a log that report a permission violation: a grant is too narrow, or a user exceeds
// its rights. It ignores a peer's first requests about a directory, which may arrive before the other site has updated
// its users, and are repeated. If a grant were too narrow for them, no site could follow.
func refusedByNATS(log string) (lines []string) {
	for line := range strings.Lines(log) {
		first := func(request string) bool { return strings.Contains(line, "."+request+`\"`) }
		switch {
		case !strings.Contains(strings.ToLower(line), "permissions violation"):
		case strings.Contains(line, "tidemark.api.holder.") && slices.ContainsFunc([]string{api.HistoryRead.Name, api.SyncBeginName.String(), api.DirectoryStatus.Name}, first):
		default:
			lines = append(lines, line)
		}
	}
	return lines
}

// Pause stops the process with SIGSTOP, so that it appears to hang. It returns when all of its threads have stopped,
// which takes a moment on a busy machine.
func (p *Process) Pause() {
	_ = p.Cmd.Process.Signal(syscall.SIGSTOP)
	stopped := func() bool {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.Cmd.Process.Pid))
		for _, file := range threads {
			stat, _ := os.ReadFile(file) // of a thread that has ended there is none
			if state := stat[bytes.LastIndexByte(stat, ')')+1:]; len(state) > 1 && state[1] != 'T' {
				return false
			}
		}
		return err == nil
	}
	for deadline := time.Now().Add(WaitTimeout); !stopped() && time.Now().Before(deadline); {
		runtime.Gosched()
	}
}

// Resume lets a paused process go on.
func (p *Process) Resume() { _ = p.Cmd.Process.Signal(syscall.SIGCONT) }
