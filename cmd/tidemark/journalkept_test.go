package main

import (
	"encoding/json"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// The export of a former journal has the image names of its time, whatever happened in later journals.
func TestFormerJournalHasTheNamesOfThen(t *testing.T) {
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
	var kept []KeptJournal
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
	var kept []KeptJournal
	if err := json.Unmarshal([]byte(run("journal kept vms/db -o json")), &kept); err != nil || len(kept) != 1 {
		t.Fatalf("%+v, %v", kept, err)
	}
	run("journal discard vms/db " + kept[0].Name)
	if out := run("journal kept vms/db -o json"); strings.TrimSpace(out) != "[]" {
		t.Errorf("it is still there: %s", out)
	}
}
