package main

import (
	"strings"
	"testing"
)

// What is set for one directory's journal is in force when the command ends, and after a restart.
func TestJournalSetCommand(t *testing.T) {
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
