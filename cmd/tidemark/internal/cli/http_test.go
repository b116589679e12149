package cli

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestHealth probes a running process, an address without a listener, and a malformed address.
func TestHealth(t *testing.T) {
	hub := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "n1")
	for _, live := range []string{"--live=false", "--live"} {
		code, out, messages := tidemark(t, "", "health", live, "--http", hub.values["http"], "-o", "json")
		var parts []partHealth
		if err := json.Unmarshal([]byte(out), &parts); err != nil || code != 0 || len(parts) < 2 {
			t.Fatalf("health %s: exit code %d, %v: %s%s", live, code, err, out, messages)
		}
		for _, p := range parts {
			if p.State != "ok" {
				t.Errorf("health %s: %s is %q", live, p.Part, p.State)
			}
		}
	}
	if code, _, messages := tidemark(t, "", "health", "--http", sitetest.FreeAddress(t)); code != 6 || !strings.Contains(messages, "no process answers") {
		t.Errorf("nobody there: exit code %d: %s", code, messages)
	}
	if code, _, messages := tidemark(t, "", "health", "--http", "8080"); code != 2 {
		t.Errorf("no address: exit code %d: %s", code, messages)
	}
}

func TestUnwell(t *testing.T) {
	if err := healthError([]partHealth{{"nats", "ok"}}); err != nil {
		t.Error(err)
	}
	err := healthError([]partHealth{{"nats", "ok"}, {"journal", "not ready yet"}})
	if err == nil || err.Error() != "not ready: journal: not ready yet" {
		t.Errorf("a part that is not ready: %v", err)
	}
}

// TestServiceManagerIsTold: serve sends READY=1 once, when it is ready, to the socket that systemd names. A socket
// without a listener does no harm.
func TestServiceManagerIsTold(t *testing.T) {
	tier.Medium(t)
	socket := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = manager.Close() }()
	t.Setenv("NOTIFY_SOCKET", socket)
	s := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "n1")
	if err := manager.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		t.Fatal(err)
	}
	received := make([]byte, 64)
	n, err := manager.Read(received)
	if err != nil || string(received[:n]) != "READY=1" {
		t.Errorf("the service manager hears %q, %v", received[:n], err)
	}
	if code := s.stop(t); code != 0 {
		t.Errorf("serve ended with %d: %s", code, s.log)
	}
	t.Setenv("NOTIFY_SOCKET", socket+".gone")
	if code := startServe(t, "--data", t.TempDir()).stop(t); code != 0 {
		t.Errorf("a service manager that does not listen: serve ended with %d", code)
	}
}

// page returns what an address answers.
func page(t *testing.T, address string) string {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/", nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = answer.Body.Close() }()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The dashboard is where the notifier is, shows what is made, and another process says where.
func TestDashboardIsWithTheNotifier(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := t.TempDir()
	// The hub stops first. Its port stays reserved, or its clients would reconnect to the site of another test.
	hub := startServe(t, "--data", data, "--site", "east", "--node", "n1", "--services", "policy,notifier", "--nats-listen", sitetest.FreeAddress(t))
	other := startServe(t, "--data", data, "--node", "n1", "--services", "journal", "--nats-url", hub.values["nats"])
	if told := page(t, other.values["http"]); !strings.Contains(told, "at node n1: http://"+hub.values["http"]+"/") {
		t.Errorf("the other process says %s", told)
	}
	code, _, messages := tidemark(t, "", "image", "create", "vms/prod/disk", "--size", "1MiB", "--nats-url", hub.values["nats"])
	if code != 3 { // there is no such pool
		t.Fatalf("exit code %d: %s", code, messages)
	}
	for _, args := range [][]string{{"pool", "create", "vms"}, {"image", "create", "vms/prod/disk", "--size", "1MiB"}} {
		if code, _, messages := tidemark(t, "", append(args, "--nats-url", hub.values["nats"])...); code != 0 {
			t.Fatalf("%v: exit code %d: %s", args, code, messages)
		}
	}
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(testTimeout); ; <-tick.C {
		shown := page(t, hub.values["http"])
		if strings.Contains(shown, "Nothing needs attention") && strings.Contains(shown, "vms/prod") && strings.Contains(shown, "1 directory is unprotected") {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the dashboard shows %s", shown)
		}
	}
	hub.stop(t)
	if told := page(t, other.values["http"]); !strings.Contains(told, "None answers now") {
		t.Errorf("without a notifier the other process says %s", told)
	}
}

// A site that was started without more answers a browser that asks by address, and not one that
// was led to it by a name that means this host.
func TestHTTPAnswersUnderItsNames(t *testing.T) {
	t.Parallel()
	s := startServe(t, "--data", t.TempDir(), "--http-name", "East.Example")
	for _, c := range []struct {
		host, path string
		want       int
	}{
		{s.values["http"], "/", http.StatusOK},
		{"localhost", "/metrics", http.StatusOK},
		{"east.example:80", "/", http.StatusOK},
		{"rebound.example", "/", http.StatusForbidden},
		{"rebound.example", "/dashboard/stream", http.StatusForbidden},
		{"rebound.example", "/directory?name=vms/prod", http.StatusForbidden},
		{"rebound.example", "/metrics", http.StatusForbidden},
		{"rebound.example", "/healthz", http.StatusOK},
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.values["http"]+c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Host = c.host
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		_ = answer.Body.Close()
		if answer.StatusCode != c.want {
			t.Errorf("%s of %s: %s", c.path, c.host, answer.Status)
		}
	}
}
