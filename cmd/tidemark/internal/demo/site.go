package demo

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/freeport"
	"tidemark/services/policy"
)

// site is a `tidemark serve` process of the demo, with its folder and a client. In the cluster demo it is one node.
type site struct {
	name, dir  string
	flags      []string // additional flags of serve
	executable string
	child      *child
	client     *admin.Client
	nats       string // its NATS address, chosen at the first start
}

// start runs the site's process and waits until it is ready. After a restart, the site listens on the same address as
// before, because its peer has stored that address.
func (s *site) start(ctx context.Context) error {
	if err := s.launch(ctx); err != nil {
		return err
	}
	return s.awaitReady(ctx)
}

// launch starts the site's `tidemark serve` process, and does not wait until it is ready.
func (s *site) launch(ctx context.Context) (err error) {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return fmt.Errorf("site %s: %w", s.name, err)
	}
	if s.nats == "" {
		if s.nats, err = freeport.Reserve(ctx); err != nil {
			return fmt.Errorf("site %s: %w", s.name, err)
		}
	}
	args := []string{
		"serve", "--data", s.dir, "--site", s.name, "--node", s.name + "-1",
		"--nats-listen", s.nats, "--nbd", server.UnixPrefix + s.socket(), "--http", "127.0.0.1:0",
	}
	child, err := startChild(s.executable, append(args, s.flags...), filepath.Join(s.dir, "serve.log"))
	if err != nil {
		return fmt.Errorf("site %s: %w", s.name, err)
	}
	s.child = child
	return nil
}

func (s *site) awaitReady(ctx context.Context) error {
	values, err := s.child.awaitReady(ctx)
	if err != nil {
		return fmt.Errorf("site %s: %w", s.name, err)
	}
	s.client = newClient(values["nats"])
	return nil
}

func (s *site) socket() string { return filepath.Join(s.dir, "nbd.sock") }

// kill ends the site's process without warning.
func (s *site) kill() {
	s.disconnect()
	s.child.kill()
}

func (s *site) disconnect() {
	if s.client != nil {
		s.client.Close()
		s.client = nil
	}
}

// stop stops the site, whatever state the demo left it in.
func (s *site) stop() error {
	s.disconnect()
	if s.child == nil {
		return nil
	}
	if err := s.child.stop(); err != nil {
		return fmt.Errorf("site %s did not stop cleanly: %w", s.name, err)
	}
	return nil
}

// childStopTimeout is how long a child may take to stop before it is killed.
const childStopTimeout = 45 * time.Second

// child is a child process. It dies with this process.
type child struct {
	process *os.Process
	log     string        // the file that receives its stderr
	ready   chan string   // receives its line that starts with "ready"
	ended   chan struct{} // closed when it has been reaped; err is valid from then on
	err     error
}

// childCommand returns a command whose process dies with this one.
func childCommand(ctx context.Context, executable string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, executable, args...)
	// The user's TIDEMARK_ variables are meant for a real site.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, config.Variable("")) })
	cmd.SysProcAttr = childAttributes()
	return cmd
}

// startChild starts a process and appends its stderr to the file log.
func startChild(executable string, args []string, log string) (*child, error) {
	return startCommand(childCommand(context.Background(), executable, args...), log) // stop and kill end it
}

// startCommand starts a command from [childCommand], and appends its stderr to the file log. The returned child watches
// the command's stdout for the ready line.
func startCommand(cmd *exec.Cmd, log string) (*child, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	c := &child{log: log, ready: make(chan string, 1), ended: make(chan struct{})}
	cmd.Stdout = &readyLine{found: c.ready}
	cmd.Stderr = out
	started := make(chan error)
	go func() {
		// The kernel kills the child when the thread that started it exits, so this goroutine keeps its thread until the
		// child has been reaped.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		c.process = cmd.Process
		started <- err
		if err == nil {
			c.err = cmd.Wait()
		}
		_ = out.Close() // only the child wrote to it
		close(c.ended)
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", cmd.Path, err)
	}
	return c, nil
}

// readyLine is a writer that finds the line which starts with "ready".
type readyLine struct {
	mu    sync.Mutex
	text  bytes.Buffer
	found chan string
	sent  bool
}

// Write implements io.Writer.
func (r *readyLine) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sent {
		return len(p), nil
	}
	r.text.Write(p)
	for line := range strings.Lines(r.text.String()) {
		if strings.HasPrefix(line, "ready") && strings.HasSuffix(line, "\n") {
			r.sent = true
			r.found <- strings.TrimSpace(line)
			break
		}
	}
	return len(p), nil
}

// awaitReady returns the child's ready line as its KEY=VALUE pairs.
func (c *child) awaitReady(ctx context.Context) (map[string]string, error) {
	select {
	case line := <-c.ready:
		values := map[string]string{}
		for field := range strings.FieldsSeq(line) {
			if key, value, ok := strings.Cut(field, "="); ok {
				values[key] = value
			}
		}
		return values, nil
	case <-c.ended:
		return nil, fmt.Errorf("it ended with %v before it was ready: %s", c.err, c.logTail()) //nolint:errorlint // it may be nil
	case <-ctx.Done():
		return nil, fault.New(fault.Timeout, "it is not ready: %s", c.logTail())
	}
}

// logTail returns the end of the child's log.
func (c *child) logTail() string {
	const tailBytes = 600
	text, err := os.ReadFile(c.log)
	if err != nil {
		return err.Error()
	}
	tail := text[max(0, len(text)-tailBytes):]
	return filepath.Base(c.log) + " ends with: " + term.OneLine(string(tail))
}

// kill sends SIGKILL and waits until the child has been reaped.
func (c *child) kill() {
	_ = c.process.Kill() // fails only if it has exited
	<-c.ended
}

// stop interrupts the child, kills it after [childStopTimeout], and returns its exit error.
func (c *child) stop() error {
	_ = c.process.Signal(os.Interrupt) // fails only if it has exited
	limit := time.NewTimer(childStopTimeout)
	defer limit.Stop()
	select {
	case <-c.ended:
		return c.err
	case <-limit.C:
		c.kill()
		return fmt.Errorf("it did not stop within %s", childStopTimeout)
	}
}

func newClient(url string) *admin.Client { return admin.New(clientConfig(url)) }

func clientConfig(url string) admin.Config {
	return admin.Config{URL: url, Timeouts: program.DefaultTimeouts(), ReadState: policy.ReadSiteState}
}
