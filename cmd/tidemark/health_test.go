package main

import (
	"encoding/json"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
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
	if code, _, messages := tidemark(t, "", "health", "--http", sitetest.FreeAddress(t)); code != 6 || !strings.Contains(messages, "nobody answers") {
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
	socket := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = manager.Close() }()
	t.Setenv(notifySocket, socket)
	s := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "n1")
	if err := manager.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		t.Fatal(err)
	}
	ok := make([]byte, 64)
	n, err := manager.Read(ok)
	if err != nil || string(ok[:n]) != "READY=1" {
		t.Errorf("the service manager hears %q, %v", ok[:n], err)
	}
	if code := s.stop(t); code != 0 {
		t.Errorf("serve ended with %d: %s", code, s.log)
	}
	t.Setenv(notifySocket, socket+".gone")
	if code := startServe(t, "--data", t.TempDir()).stop(t); code != 0 {
		t.Errorf("a service manager that does not listen: serve ended with %d", code)
	}
}
