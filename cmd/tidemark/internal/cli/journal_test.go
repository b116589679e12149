package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/transfer/journalio"
)

// What is set for one directory's journal is in force when the command ends, and after a restart.
func TestJournalSetCommand(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := t.TempDir()
	s := startServe(t, "--data", data, "--site", "east", "--node", "n1", "--journal-max-bytes", "1GiB")
	run := func(want int, command string) string {
		t.Helper()
		code, out, messages := tidemark(t, "", append(strings.Fields(command), "--nats-url", s.values["nats"])...)
		if code != want {
			t.Fatalf("%s: exit code %d, want %d: %s", command, code, want, messages)
		}
		return out + messages
	}
	demand := func(out string, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if !strings.Contains(out, part) {
				t.Errorf("%s is not said:\n%s", part, out)
			}
		}
	}
	run(0, "pool create vms")
	run(0, "image create vms/db/disk --size 1MiB")
	run(0, "journal set vms/db --limit 2GiB --lag-age never --flush-entries 0 --flush-age 5ms --writethrough-until-flush false")
	set := []string{`"limit_bytes": 2147483648`, `"lag_bytes": 1610612736`, `"lag_age_seconds": 0`, `"flush_age_seconds": 0.005`, `"writethrough_until_flush": false`}
	demand(run(0, "journal info vms/db -o json"), set...)
	if code := s.stop(t); code != 0 {
		t.Fatalf("serve ended with %d: %s", code, s.log)
	}
	s = startServe(t, "--data", data, "--node", "n1", "--journal-max-bytes", "1GiB")
	demand(run(0, "journal info vms/db -o json"), set...)
	demand(run(0, "journal set vms/db --limit default --flush-age default"), "never", "false")
	demand(run(0, "journal info vms/db -o json"), `"limit_bytes": 1073741824`, `"lag_age_seconds": 0`, `"flush_age_seconds": 0,`)

	for _, bad := range []string{
		"--limit 1MiB", "--limit 0", "--limit -1", "--limit never", "--lag-bytes 0", "--lag-age 0s", "--lag-age -5s", "--flush-bytes 1MiB", "--flush-age 2m",
		"--flush-entries -1", "--writethrough-until-flush perhaps", "--never-disconnect a/b", "--never-disconnect ,",
	} {
		run(2, "journal set vms/db "+bad)
	}
	demand(run(3, "journal set vms/db --never-disconnect west"), `no peer "west"`)
	run(3, "journal set vms/none --limit 1GiB")
}

// The export of a former journal has the image names of its time, whatever happened in later journals.
func TestFormerJournalHasTheNamesOfThen(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	site := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "n1")
	run := func(command string) (out string) {
		t.Helper()
		code, out, messages := tidemark(t, "", append(strings.Fields(command), "--nats-url", site.values["nats"])...)
		if code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
		return out
	}
	run("pool create vms")
	run("image create vms/db/first --size 1MiB")
	run("journal reset vms/db --discard") // which names the image no more
	for _, c := range []string{"first second", "second third", "third fourth"} {
		from, to, _ := strings.Cut(c, " ")
		run("image resize vms/db/" + from + " --size 2MiB")
		run("image meta set vms/db/" + from + " key " + from)
		run("journal reset vms/db")
		run("image rename vms/db/" + from + " " + to)
	}
	var kept []journalio.KeptJournal
	if err := json.Unmarshal([]byte(run("journal kept vms/db -o json")), &kept); err != nil || len(kept) != 3 {
		t.Fatalf("%+v, %v", kept, err)
	}
	for i, name := range []string{"first", "second", "third"} {
		out := run("journal export vms/db - --kept " + kept[i].Name)
		for line := range strings.Lines(out) {
			if strings.Contains(line, `"value":"`) && !strings.Contains(line, `"image_name":"`+name+`"`) {
				t.Errorf("%s: %s", name, line)
			}
		}
		if !strings.Contains(out, `"image_name":"`+name+`"`) {
			t.Errorf("%s is not named: %s", name, out)
		}
	}
}

// A former journal whose last message is damaged is listed, and can be deleted.
func TestDamagedFormerJournal(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := t.TempDir()
	site := startServe(t, "--data", data, "--site", "east", "--node", "n1")
	run := func(command string) (out string) {
		t.Helper()
		code, out, messages := tidemark(t, "", append(strings.Fields(command), "--nats-url", site.values["nats"])...)
		if code != 0 {
			t.Errorf("%s: %s", command, messages)
		}
		return out
	}
	run("pool create vms")
	run("image create vms/db/disk --size 1MiB")
	var d api.Image
	if err := json.Unmarshal([]byte(run("image info vms/db/disk -o json")), &d); err != nil {
		t.Fatal(err)
	}
	run("journal reset vms/db")
	site.stop(t)
	damageEnd(t, data, events.KeptStream(events.DirectoryName{Pool: "vms", Path: "/db"}, d.Directory))
	site = startServe(t, "--data", data, "--node", "n1")
	var kept []journalio.KeptJournal
	if err := json.Unmarshal([]byte(run("journal kept vms/db -o json")), &kept); err != nil || len(kept) != 1 {
		t.Fatalf("%+v, %v", kept, err)
	}
	run("journal discard vms/db " + kept[0].Name)
	if out := run("journal kept vms/db -o json"); strings.TrimSpace(out) != "[]" {
		t.Errorf("it is still there: %s", out)
	}
}

// A journal is readable when its directory has no host, and when a part of it is damaged.
func TestJournalWithoutAHolder(t *testing.T) {
	tier.Medium(t)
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
	if err := json.Unmarshal([]byte(out), &state); err != nil || state.Entry == 0 || state.Minimum == 0 || state.Entries == 0 || len(state.Followers) != 1 {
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
	_, messages = run(1, "journal", "export", "--no-error", "vms/db", "-")
	if !strings.Contains(messages, "message 1 is left out") || strings.Count(messages, "left out") != 2 {
		t.Errorf("a damaged end: %s", messages)
	}
}
