package harness

import (
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// AwaitCritical waits until status has a critical condition of a subject.
func (s *Site) AwaitCritical(name condition.Name, subject string) {
	s.T.Helper()
	Await(s.T, WaitTimeout, "status shows "+string(name), func() error {
		status, err := Try[struct{ Attention []overview.Attention }](s, "status")
		return Unless(slices.ContainsFunc(status.Attention, func(a overview.Attention) bool {
			return a.Condition == name && a.What == subject && a.Severity == condition.Critical
		}), "%+v, %v", status.Attention, err)
	})
}

// AwaitLost waits until a site has said of a directory that its journal lost messages.
func AwaitLost(t *testing.T, s *Site, dir string) {
	t.Helper()
	Await(t, WaitTimeout, s.Name+" says that its journal lost its tail", func() error {
		m, err := s.MirrorNow(dir)
		if err != nil {
			return err
		}
		if err := Unless(strings.Contains(m.Error, "lost"), "its error is %q in state %s", m.Error, m.State); err != nil {
			return err
		}
		if len(s.Lifecycle("lost_tail")) == 0 {
			return errors.New("no event lost_tail")
		}
		r := s.Run("status") // not while the directory is just being opened once more
		return Unless(strings.Contains(r.Stdout, "lost"), "the status does not speak of it: %s", r)
	})
}

// AwaitNoAttention waits until `status --check` passes, and new directories have their copies. The contact
// with a peer that has restarted returns only with a later hello.
func (s *Site) AwaitNoAttention() {
	s.T.Helper()
	Await(s.T, WaitTimeout, "nothing needs attention at "+s.Node(), func() error {
		r := s.Run("status", "--check")
		if r.Code == 0 {
			r = s.Run("status")
		}
		return Unless(r.Code == 0 && !Contains(r.Stdout, "being set up"), "%s", r)
	})
}

// Obey runs a command line that the program printed, as it is, in a shell.
func Obey(t *testing.T, line string) {
	t.Helper()
	if out, err := InShell(line); err != nil {
		t.Fatalf("%s\n%v: %s", line, err, out)
	}
}

func InShell(line string) (string, error) {
	cmd := exec.Command("sh", "-c", line)
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(Program)+string(filepath.ListSeparator)+os.Getenv("PATH"), "TIDEMARK_NATS_URL=nats://127.0.0.1:1")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// Named returns the commands that a text names in backquotes.
func Named(text string) (commands []string) {
	for i, part := range strings.Split(text, "`") {
		if i%2 == 1 {
			commands = append(commands, part)
		}
	}
	return commands
}

func Get(t *testing.T, url string) (int, string) {
	t.Helper()
	r, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Body.Close() }() // only read
	body, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return r.StatusCode, string(body)
}
