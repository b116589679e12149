package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A site whose streams or copies are not where they were does not start, says what is missing
// and changes nothing; with them back it goes on as what it was.
func TestServeMissesItsSite(t *testing.T) {
	t.Parallel()
	data, moved := t.TempDir(), filepath.Join(t.TempDir(), "aside")
	s := startServe(t, "--data", data, "--site", "east")
	at := []string{"--nats-url", s.values["nats"]}
	for _, command := range []string{"pool create vms", "image create vms/disk --size 1MiB"} {
		if code, _, messages := tidemark(t, "", append(strings.Fields(command), at...)...); code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
	}
	s.stop(t)
	streams := filepath.Join("nats", "jetstream", "TIDEMARK", "streams")
	for _, missing := range []string{"nats", filepath.Join(streams, "DIRECTORIES"), filepath.Join(streams, "POOLS"), "replicas"} {
		folder := filepath.Join(data, missing)
		if err := os.Rename(folder, moved); err != nil {
			t.Fatal(err)
		}
		refused := launchServe(t, "--data", data)
		if code := refused.wait(t); code != 5 || !strings.Contains(refused.log.String(), filepath.Base(missing)) {
			t.Errorf("%s is missing: exit code %d, %s", missing, code, refused.log)
		}
		if err := os.Rename(moved, folder); err != nil { // fails if there is something in it
			t.Fatal(err)
		}
	}
	again := startServe(t, "--data", data)
	if _, out, _ := tidemark(t, "", "image", "list", "vms", "--nats-url", again.values["nats"]); !strings.Contains(out, "vms/disk") {
		t.Errorf("the image is gone: %s", out)
	}
}
