package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
)

func TestStatusReportsDamagedBlocksUntilTheyAreRemoved(t *testing.T) {
	t.Parallel()
	data := damagedSite(t, events.StreamLifecycle)
	s := startServe(t, "--data", data, "--node", "n1")
	folder := filepath.Join(data, "nats", "damaged", events.StreamLifecycle)
	if code, out, messages := tidemark(t, "", "status", "--check", "--nats-url", s.values["nats"]); code == 0 || !strings.Contains(out+messages, folder) {
		t.Errorf("exit code %d: %s%s", code, out, messages)
	}
	if err := os.RemoveAll(folder); err != nil {
		t.Fatal(err)
	}
	if _, out, _ := tidemark(t, "", "status", "-o", "json", "--nats-url", s.values["nats"]); strings.Contains(out, folder) {
		t.Errorf("after the removal: %s", out)
	}
}
