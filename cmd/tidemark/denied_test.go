package main

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/internal/base/wait"
)

// The monitor's key gets NATS' permission error from every kind of request, and still runs what only looks.
func TestMonitorIsDeniedAtOnce(t *testing.T) {
	t.Parallel()
	data := filepath.Join(t.TempDir(), "east")
	site := startServe(t, "--data", data, "--site", "east", "--auth")
	as := func(user, command string) (int, string, string) {
		return tidemark(t, "", append(strings.Fields(command),
			"--nats-url", site.values["nats"], "--creds", filepath.Join(data, user+keyExtension), "--timeout", testTimeout.String())...)
	}
	// The server lets users in only after it has read the site's log.
	for deadline := time.Now().Add(testTimeout); ; {
		code, _, messages := as(userOperator, "pool create vms")
		if code == 0 {
			break
		}
		if time.Now().After(deadline) || !wait.Sleep(t.Context(), RetryDelay) {
			t.Fatal(messages)
		}
	}
	if code, _, messages := as(userOperator, "image create vms/a/disk --size 1MiB"); code != 0 {
		t.Fatal(messages)
	}
	for _, command := range []string{
		"pool create other", "image create vms/b/disk --size 1MiB", "image remove vms/a/disk", "snap create vms/a@s", "flatten vms/a/disk",
		"mirror demote vms/a", "mirror demote vms", "mirror promote --force vms/a", "mirror verify vms/a", "mirror peer create-token vms",
		"journal reset vms/a", "journal reset --local vms/a", "journal inspect vms/a", "journal export vms/a -", "journal kept vms/a",
		"events", "events --follow", "events --follow --stream POOLS --durable d", "webhook dead retry --all", "access compare --accept",
		"client evict vms/a", "client clear vms/a", "client set vms/a --window 1s",
	} {
		began := time.Now()
		code, _, messages := as(userMonitor, command)
		if took := time.Since(began); code != 5 || !strings.Contains(messages, "monitor.nk has no permission") || took >= testTimeout {
			t.Errorf("%s: exit code %d after %s: %s", command, code, took, messages)
		}
	}
	for _, command := range []string{"status", "mirror status", "image list", "journal tags vms/a", "mirror peer list vms", "access compare", "client list vms/a"} {
		if code, _, messages := as(userMonitor, command); code != 0 {
			t.Errorf("%s: exit code %d: %s", command, code, messages)
		}
	}
}
