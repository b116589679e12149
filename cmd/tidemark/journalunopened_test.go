package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// A journal is readable when its directory has no host, and when a part of it is damaged.
func TestJournalWithoutAHolder(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	data := t.TempDir()
	site := startServe(t, "--data", data, "--site", "east", "--node", "n1")
	run := func(code int, args ...string) (out, messages string) {
		t.Helper()
		got, out, messages := tidemark(t, "", append(args, "--nats-url", site.values["nats"])...)
		if got != code {
			t.Fatalf("%v: exit code %d, want %d: %s", args, got, code, messages)
		}
		return out, messages
	}
	run(0, "pool", "create", "vms")
	run(0, "image", "create", "vms/db/disk", "--size", "1MiB")
	run(0, "image", "meta", "set", "vms/db/disk", "key", "value")
	var image api.Image
	out, _ := run(0, "image", "info", "vms/db/disk", "-o", "json")
	if err := json.Unmarshal([]byte(out), &image); err != nil {
		t.Fatal(err)
	}
	held, _ := run(0, "journal", "tags", "vms/db", "-o", "json")
	site.stop(t)

	site = startServe(t, "--data", data, "--node", "n1", "--services", "policy,notifier")
	if tags, _ := run(0, "journal", "tags", "vms/db", "-o", "json"); tags != held {
		t.Errorf("tags without a holder: %swith one: %s", tags, held)
	}
	var state api.JournalState
	out, _ = run(0, "journal", "status", "vms/db", "-o", "json")
	if err := json.Unmarshal([]byte(out), &state); err != nil || state.Entry == 0 || state.Minimum == 0 || state.Entries == 0 || len(state.Clients) != 1 {
		t.Errorf("%s, %v", out, err)
	}
	whole := filepath.Join(t.TempDir(), "whole")
	run(0, "journal", "export", "vms/db", whole)
	text, err := os.ReadFile(whole)
	if err != nil || !strings.Contains(string(text), `"image_name":"disk"`) {
		t.Errorf("%s, %v", text, err)
	}
	site.stop(t)

	journal := events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/db"}, image.Directory)
	damage(t, data, journal)
	site = startServe(t, "--data", data, "--node", "n1", "--services", "policy,notifier")
	if _, messages := run(1, "journal", "export", "vms/db", filepath.Join(t.TempDir(), "strict")); !strings.Contains(messages, "--no-error") {
		t.Errorf("a damaged journal: %s", messages)
	}
	part := filepath.Join(t.TempDir(), "part")
	_, messages := run(1, "journal", "export", "--no-error", "vms/db", part)
	if text, err := os.ReadFile(part); err != nil || !strings.Contains(string(text), `"key"`) || !strings.Contains(messages, "message 1 is left out") {
		t.Errorf("%s, %v; %s", text, err, messages)
	}
	// The end, where the server says nothing: it passes over it.
	site.stop(t)
	damageEnd(t, data, journal)
	site = startServe(t, "--data", data, "--node", "n1", "--services", "policy,notifier")
	_, messages = run(1, "journal", "export", "--no-error", "vms/db", "-", "--timeout", "3s")
	if !strings.Contains(messages, "message 1 is left out") || strings.Count(messages, "left out") != 2 {
		t.Errorf("a damaged end: %s", messages)
	}
}
