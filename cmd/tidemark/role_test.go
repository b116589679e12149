package main

import (
	"path/filepath"
	"strings"
	"testing"
)

// A process whose key is that of another user says at once which one it needs.
func TestServicesNeedTheirOwnKey(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	site := startServe(t, "--data", data, "--site", "west", "--node", "n1", "--auth")
	start := func(key, services string) []string {
		return []string{
			"--data", t.TempDir(), "--node", "n2", "--nats-url", site.values["nats"], "--services", services,
			"--creds", filepath.Join(data, key), "--site-key", filepath.Join(data, "site.nk"),
		}
	}
	for _, c := range []struct{ key, services, needs string }{
		{"monitor.nk", "journal,replayer", "node.nk"},
		{"operator.nk", "policy,notifier", "node.nk"},
		{"journal.nk", "journal,replayer", "node.nk"},
		{"journal.nk", "policy", "policy.nk"},
		{"policy.nk", "notifier", "notifier.nk"},
	} {
		refused := launchServe(t, start(c.key, c.services)...)
		code, said := refused.wait(t), refused.log.String()
		if code != 5 || !strings.Contains(said, c.key+" may not run") || !strings.Contains(said, c.needs) {
			t.Errorf("%s with %s: exit code %d: %s", c.services, c.key, code, said)
		}
	}
	for _, service := range append(AllServices(), "journal,replayer,policy,notifier") {
		key := service
		if strings.Contains(service, ",") {
			key = "node"
		}
		startServe(t, start(key+".nk", service)...).stop(t)
	}
}
