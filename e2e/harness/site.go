package harness

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/services/journal"
	"tidemark/services/notifier"
	"tidemark/services/policy"
	"tidemark/services/replayer"
)

// Site is one site under test. It keeps its folder, addresses and flags over restarts.
type Site struct {
	// Revoked has parts of the subjects that the test takes from this site while it uses them.
	Revoked []string

	T      testing.TB
	Name   string
	Dir    string // for everything: data, sockets, logs
	NATS   string // HOST:PORT
	HTTP   string // HOST:PORT
	Socket string // of the process that serves NBD
	Flags  []string
	Binary string // what its processes and commands are; empty: the program under test
	Logs   []string
	Within []string // what its processes are run by, if not directly
	Creds  string   // credentials file for commands; empty: no authentication
	CA     string   // file with the authorities that they trust; empty: the system's
	*Process
}

// NewSite makes a site that has not been started. flags are further flags of serve.
func NewSite(t testing.TB, name string, flags ...string) *Site {
	t.Helper()
	s := &Site{T: t, Name: name, Dir: ShortDir(t), NATS: sitetest.FreeAddress(t), HTTP: sitetest.FreeAddress(t), Flags: flags}
	s.Socket = filepath.Join(s.Dir, "nbd")
	t.Cleanup(func() {
		for _, log := range s.Logs {
			CheckLog(t, s.Node()+"-"+strings.TrimSuffix(filepath.Base(log), ".log"), log, s.Revoked...)
		}
	})
	return s
}

// StartSite founds a site and waits until it is ready.
func StartSite(t testing.TB, name string, flags ...string) *Site {
	t.Helper()
	s := NewSite(t, name, flags...)
	s.Start()
	return s
}

// ShortDir returns a temporary folder whose path leaves room for the name of a socket.
func ShortDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "tm")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // a temporary folder: best effort
	return dir
}

func (s *Site) URL() string  { return "nats://" + s.NATS }
func (s *Site) Data() string { return filepath.Join(s.Dir, "data") }

func (s *Site) Program() string { return cmp.Or(s.Binary, Program) }

// Serve starts one process of the site with exactly these flags, besides the names.
func (s *Site) Serve(part string, flags ...string) *Process {
	s.T.Helper()
	return s.ServeAt(s.Data(), part, flags...)
}

// ServeAt is serve on another data folder.
func (s *Site) ServeAt(data, part string, flags ...string) *Process {
	s.T.Helper()
	log := filepath.Join(s.Dir, part+".log")
	if !slices.Contains(s.Logs, log) {
		s.Logs = append(s.Logs, log)
	}
	args := append([]string{"serve", "--data", data, "--site", s.Name, "--node", s.Name + "-1"}, flags...)
	command := slices.Concat(s.Within, []string{s.Program()}, args)
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = WithTimeouts(s.T, slices.Contains(s.Flags, "--cluster-listen"))
	return StartCommand(s.T, s.Node()+"/"+part, log, cmd)
}

// contextFolders has the folders of [OwnContexts], by the name of their test.
var contextFolders sync.Map

// OwnContexts gives the commands of a top-level test a folder of their own for contexts. Unlike t.Setenv, it lets the test
// run in parallel.
func OwnContexts(t *testing.T) {
	contextFolders.Store(t.Name(), t.TempDir())
	t.Cleanup(func() { contextFolders.Delete(t.Name()) })
}

// Environment returns the environment of a test's commands.
func Environment(t testing.TB) []string {
	test, _, _ := strings.Cut(t.Name(), "/")
	if folder, ok := contextFolders.Load(test); ok {
		return append(os.Environ(), fmt.Sprint("XDG_CONFIG_HOME=", folder))
	}
	return os.Environ()
}

// WithTimeouts returns an environment with the test's timeouts, which the program reads under the tag testtimeouts.
func WithTimeouts(t testing.TB, clustered bool) []string {
	all := map[string]any{
		"Program":  sitetest.Timeouts(t, program.DefaultTimeouts()),
		"Journal":  sitetest.Timeouts(t, journal.DefaultTimeouts()),
		"Replayer": sitetest.Timeouts(t, replayer.DefaultTimeouts()),
		"Policy":   sitetest.Timeouts(t, policy.DefaultTimeouts()),
		"Notifier": sitetest.Timeouts(t, notifier.DefaultTimeouts()),
	}
	if clustered {
		// A take-over needs the defaults if a node dies before its first lease is stored.
		notifying := notifier.DefaultTimeouts()
		notifying.Monitor = sitetest.Timeouts(t, notifying).Monitor
		all["Notifier"] = notifying
	}
	text, _ := json.Marshal(all) // only numbers
	return append(Environment(t), "TEST_TIMEOUTS="+string(text))
}

// Launch starts the site as one process, and does not wait for it.
func (s *Site) Launch() *Process {
	s.T.Helper()
	flags := []string{"--nats-listen", s.NATS, "--nbd", "unix:" + s.Socket, "--http", s.HTTP}
	s.Process = s.Serve("serve", append(flags, s.Flags...)...)
	return s.Process
}

// Start runs the site as one process and returns its ready line's values.
func (s *Site) Start() map[string]string {
	s.T.Helper()
	return s.Launch().AwaitReady(s.T)
}

// Terminate stops the site in order; it must say that everything is safe.
func (s *Site) Terminate() {
	s.T.Helper()
	if code := s.Stop(s.T); code != 0 {
		s.T.Fatalf("%s ended with exit code %d\n%s", s.Name, code, s.LastWords())
	}
}

// Result is what a command said.
type Result struct {
	Args           []string
	Code           int
	Stdout, Stderr string
}

func (r Result) String() string {
	return fmt.Sprintf("tidemark %s: exit code %d\nstdout: %sstderr: %s", strings.Join(r.Args, " "), r.Code, r.Stdout, r.Stderr)
}

// RunCommand runs a command line of the program under test.
func RunCommand(t testing.TB, stdin []byte, args ...string) Result {
	t.Helper()
	return RunProgram(t, Program, stdin, args...)
}

func RunProgram(t testing.TB, binary string, stdin []byte, args ...string) Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*WaitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Env = WithTimeouts(t, false)
	var out, messages bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(stdin), &out, &messages
	err := cmd.Run()
	if ctx.Err() != nil {
		t.Fatalf("tidemark %s hangs: %s", strings.Join(args, " "), messages.String())
	}
	r := Result{args, CodeOf(t, err), out.String(), messages.String()}
	for _, bad := range []string{"panic:", "goroutine ", "DATA RACE", "&{", "0xc0"} {
		if strings.Contains(r.Stderr, bad) {
			t.Errorf("a message that is not for users (%q): %s", bad, r)
		}
	}
	return r
}

// Run runs a command against the site.
func (s *Site) Run(args ...string) Result {
	s.T.Helper()
	return RunProgram(s.T, s.Program(), nil, append([]string{"--nats-url", s.URL(), "--creds", s.Creds, "--nats-ca", s.CA, "--timeout", "60s"}, args...)...)
}

// Must runs a command that is to succeed, and returns what it printed.
func (s *Site) Must(args ...string) string {
	s.T.Helper()
	r := s.Run(args...)
	if r.Code != 0 {
		s.T.Fatalf("at %s: %s", s.Name, r)
	}
	return r.Stdout
}

// MustUnused is must for a command that takes away what an NBD session has read: a session
// that the test has ended may seem to be open for a moment.
func (s *Site) MustUnused(args ...string) {
	s.T.Helper()
	s.MustUnless("something is open", args...)
}

// MustUnless is must for a command that is refused as long as something is so.
func (s *Site) MustUnless(what string, args ...string) {
	s.T.Helper()
	Await(s.T, WaitTimeout, strings.Join(args, " ")+" at "+s.Name+": refused while "+what, func() error {
		r := s.Run(args...)
		if r.Code != 0 && r.Code != ExitRefused {
			s.T.Fatalf("at %s: %s", s.Name, r)
		}
		return Unless(r.Code == 0, "%s", r)
	})
}

// Refused runs a command that is to fail with an exit code and an error code.
func (s *Site) Refused(exit int, code string, args ...string) ErrorLine {
	s.T.Helper()
	r := s.Run(append(args, "-o", "json")...)
	e := r.Problem(s.T)
	if r.Code != exit || e.Code != code {
		s.T.Errorf("want exit code %d and error %q: %s", exit, code, r)
	}
	return e
}

// ErrorLine is an error as -o json prints it.
type ErrorLine struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

// Problem reads the error of a command that ran with -o json: one line, nothing else.
func (r Result) Problem(t testing.TB) ErrorLine {
	t.Helper()
	var e struct {
		Error ErrorLine `json:"error"`
	}
	dec := json.NewDecoder(strings.NewReader(r.Stderr))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&e); err != nil || strings.Count(r.Stderr, "\n") != 1 || e.Error.Message == "" {
		t.Errorf("stderr is not one line of JSON with an error (%v): %s", err, r)
	}
	return e.Error
}

// Query runs a command and reads its JSON.
func Query[T any](s *Site, args ...string) T {
	s.T.Helper()
	var v T
	out := s.Must(append(args, "-o", "json")...)
	if err := json.Unmarshal([]byte(out), &v); err != nil {
		s.T.Fatalf("%s: %v in %s", strings.Join(args, " "), err, out)
	}
	return v
}

// Try is query for a site that may not answer now.
func Try[T any](s *Site, args ...string) (T, error) {
	s.T.Helper()
	var v T
	r := RunProgram(s.T, s.Program(), nil, append([]string{"--nats-url", s.URL(), "--creds", s.Creds, "--nats-ca", s.CA, "--timeout", "10s", "-o", "json"}, args...)...)
	if r.Code != 0 {
		return v, fmt.Errorf("%s", r)
	}
	return v, json.Unmarshal([]byte(r.Stdout), &v)
}

// EnsurePool makes a pool unless it exists. Its directories get one master even in a cluster, so that a test has only
// the copies that it asks for. A test of the default creates its pool itself.
func (s *Site) EnsurePool(pool string) {
	s.T.Helper()
	r := s.Run("pool", "create", pool, "-o", "json")
	if r.Code == 4 {
		return
	}
	var created struct{ Masters int }
	if r.Code != 0 || json.Unmarshal([]byte(r.Stdout), &created) != nil {
		s.T.Fatal(r)
	}
	if created.Masters > 1 {
		s.Must("pool", "set", pool, "--masters", "1")
	}
}

// CreateImage makes an image and, if need be, its pool.
func (s *Site) CreateImage(name, size string, flags ...string) {
	s.T.Helper()
	pool, _, _ := strings.Cut(name, "/")
	s.EnsurePool(pool)
	s.Must(append([]string{"image", "create", name, "--size", size}, flags...)...)
}

// Dial opens an image over NBD; the image may just be moving to a node. The connection ends with the site unless the
// test closes it earlier, so a test that makes thousands retains none of them.
func (s *Site) Dial(image string) *nbdclient.Conn {
	s.T.Helper()
	var conn *nbdclient.Conn
	AwaitEvery(s.T, FastPoll, WaitTimeout, "open "+image+" at "+s.Name, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), WaitTimeout)
		defer cancel()
		var err error
		conn, err = nbdclient.Dial(ctx, "unix", s.Socket, image)
		return err
	})
	return conn
}

// HangUp closes a connection without a word.
func HangUp(c *nbdclient.Conn) {
	gone, cancel := context.WithCancel(context.Background())
	cancel()
	_ = c.Close(gone) // nothing is promised
}

// URI names an export for programs that take NBD URIs.
func (s *Site) URI(image string) string { return "nbd+unix:///" + image + "?socket=" + s.Socket }

// LaunchUntil starts a node, and waits until it has logged a text so many times.
func (s *Site) LaunchUntil(text string, times int) {
	s.T.Helper()
	count := func() (n int) {
		for _, file := range slices.Compact(slices.Clone(s.Logs)) {
			log, _ := os.ReadFile(file) // it may not have been created yet
			n += bytes.Count(log, []byte(text))
		}
		return n
	}
	target := count() + times
	s.Launch()
	Await(s.T, WaitTimeout, s.Node()+" logs "+text, func() error { return Unless(count() >= target, "%s", s.LastWords()) })
}
