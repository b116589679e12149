package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

const testTimeout = sitetest.WaitTimeout

// TestMain lets scripts, and the demo, run this test binary as tidemark.
func TestMain(m *testing.M) {
	if err := sitetest.DisableRaceExitDelay(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	testscript.Main(sideBySide{m}, map[string]func(){"tidemark": func() { Main(server.DefaultTimeouts()) }})
}

// sideBySide runs more tests at a time. TestMain cannot set that itself: it also runs as
// tidemark, whose flags are not those of a test.
type sideBySide struct{ m *testing.M }

func (s sideBySide) Run() int {
	if err := sitetest.SetParallelism(3); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return sitetest.WithoutContexts(s.m.Run)
}

// scriptCommands adds commands to the scripts: `exits CODE COMMAND…` runs a command and
// demands its exit code; [until] waits.
func scriptCommands() map[string]func(*testscript.TestScript, bool, []string) {
	return map[string]func(*testscript.TestScript, bool, []string){
		"until": until,
		"exits": func(ts *testscript.TestScript, _ bool, args []string) {
			want, err := strconv.Atoi(args[0])
			ts.Check(err)
			got := 0
			if err := ts.Exec(args[1], args[2:]...); err != nil {
				var exit *exec.ExitError
				if !errors.As(err, &exit) {
					ts.Fatalf("%v", err)
				}
				got = exit.ExitCode()
			}
			if got != want {
				ts.Fatalf("exit code %d, want %d", got, want)
			}
		},
	}
}

// scripts are those of a folder of testdata, with variables of their environment.
func scripts(folder string, variables map[string]string) testscript.Params {
	return testscript.Params{
		Dir:  filepath.Join("testdata", folder),
		Cmds: scriptCommands(),
		Setup: func(env *testscript.Env) error {
			env.Setenv(sitetest.RaceVariable, os.Getenv(sitetest.RaceVariable))
			for name, value := range variables {
				env.Setenv(name, value)
			}
			return nil
		},
	}
}

// TestWithoutASite runs the scripts that need no server.
func TestWithoutASite(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	testscript.Run(t, scripts("alone", nil))
}

// TestCommands runs the scripts that talk to a site.
func TestCommands(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	repo := filepath.Join(t.TempDir(), "repo.toml")
	if err := os.WriteFile(repo, []byte("url = 'file://"+t.TempDir()+"'\npassword = 'secret'\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	site := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "n1", "--backup-repo", "vault="+repo)
	t.Run("scripts", func(t *testing.T) { // returns when all of them have ended
		testscript.Run(t, scripts("site", map[string]string{"TIDEMARK_NATS_URL": site.values["nats"]}))
	})
	if code := site.stop(t); code != 0 {
		t.Errorf("serve ended with %d: %s", code, site.log.String())
	}
}

// TestDemo is the product's main job, with nothing to prepare.
func TestDemo(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	testscript.Run(t, scripts("demo", nil))
}

// serving is a `tidemark serve` that runs inside the test.
type serving struct {
	values map[string]string // of its ready line
	socket string
	log    *sitetest.Log
	cancel context.CancelFunc
	ready  chan string // its first line
	rest   chan string // what it prints after that
	ended  chan struct{}
	code   int // once ended
}

// startServe runs serve on free ports and returns when it is ready.
func startServe(t testing.TB, args ...string) *serving {
	t.Helper()
	s := launchServe(t, args...)
	select {
	case line := <-s.ready:
		if !strings.HasPrefix(line, "ready ") {
			t.Fatalf("serve said %q; its log: %s", line, s.log)
		}
		for field := range strings.FieldsSeq(line) {
			if key, value, ok := strings.Cut(field, "="); ok {
				s.values[key] = value
			}
		}
	case <-time.After(testTimeout):
		t.Fatalf("serve is not ready; its log: %s", s.log)
	}
	return s
}

// launchServe runs serve on free ports.
func launchServe(t testing.TB, args ...string) *serving {
	t.Helper()
	dir, err := os.MkdirTemp("", "tm") // t.TempDir is too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	s := &serving{
		values: map[string]string{}, socket: filepath.Join(dir, "nbd"), log: sitetest.NewLog(t, "serve"), cancel: cancel,
		ready: make(chan string, 1), rest: make(chan string, 1), ended: make(chan struct{}),
	}
	all := append([]string{"serve", "--http", "127.0.0.1:0", "--nbd", server.UnixPrefix + s.socket}, args...)
	if !strings.Contains(strings.Join(args, " "), "--nats-") {
		all = append(all, "--nats-listen", "127.0.0.1:0")
	}
	out, in := io.Pipe()
	c := &cli{In: strings.NewReader(""), Out: in, Messages: s.log, timeouts: testTimeouts(t)}
	go func() {
		s.code = c.runLine(ctx, all)
		_ = in.Close()
		close(s.ended)
	}()
	go func() {
		r := bufio.NewReader(out)
		line, _ := r.ReadString('\n')
		s.ready <- line
		rest, _ := io.ReadAll(r)
		s.rest <- string(rest)
	}()
	t.Cleanup(func() {
		s.stop(t)
		_ = os.RemoveAll(dir)
	})
	return s
}

// stop ends the process as a signal would, and returns its exit code.
func (s *serving) stop(t testing.TB) int {
	t.Helper()
	s.cancel()
	return s.wait(t)
}

func (s *serving) wait(t testing.TB) int {
	t.Helper()
	select {
	case <-s.ended:
		return s.code
	case <-time.After(testTimeout):
		t.Fatalf("serve does not end; its log: %s", s.log)
		return -1
	}
}

// tidemark runs a command inside the test.
func tidemark(t testing.TB, in string, args ...string) (code int, out, messages string) {
	t.Helper()
	var o, m bytes.Buffer
	c := &cli{In: strings.NewReader(in), Out: &o, Messages: &m, timeouts: testTimeouts(t)}
	code = c.runLine(t.Context(), args)
	return code, o.String(), m.String()
}

// TestTwoSites runs the scripts that talk to two sites, at $EAST and $WEST.
func TestTwoSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "e1")
	west := startServe(t, "--data", t.TempDir(), "--site", "west", "--node", "w1")
	t.Run("scripts", func(t *testing.T) { // returns when all of them have ended
		testscript.Run(t, scripts("pair", map[string]string{
			"EAST": east.values["nats"], "WEST": west.values["nats"], "EAST_SOCKET": east.socket,
		}))
	})
	for _, s := range []*serving{east, west} {
		if code := s.stop(t); code != 0 {
			t.Errorf("serve ended with %d: %s", code, s.log.String())
		}
	}
}

// until PATTERN COMMAND… runs a command until it succeeds and prints what matches; with !
// before PATTERN, until it prints nothing that does.
func until(ts *testscript.TestScript, _ bool, args []string) {
	text, absent := strings.CutPrefix(args[0], "!")
	pattern, err := regexp.Compile("(?m)" + text)
	ts.Check(err)
	path, err := exec.LookPath(args[1])
	ts.Check(err)
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(testTimeout); ; <-tick.C {
		command := exec.Command(path, args[2:]...)
		command.Dir, command.Env = ts.MkAbs("."), append(command.Environ(), "TIDEMARK_NATS_URL="+ts.Getenv("TIDEMARK_NATS_URL"))
		var out, messages bytes.Buffer
		command.Stdout, command.Stderr = &out, &messages
		err := command.Run()
		if err == nil && pattern.Match(out.Bytes()) != absent {
			return
		}
		if time.Now().After(deadline) {
			ts.Fatalf("in vain: %v: %s%s", err, out.String(), messages.String())
		}
	}
}
