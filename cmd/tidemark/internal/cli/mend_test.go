package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

// damage changes one byte of the first message of a stream of a stopped site.
func damage(t *testing.T, data, stream string) {
	t.Helper()
	damageAt(t, data, stream, func(int) int { return 60 })
}

// damageEnd is damage of the last message.
func damageEnd(t *testing.T, data, stream string) {
	t.Helper()
	damageAt(t, data, stream, func(size int) int { return size - 20 })
}

func damageAt(t *testing.T, data, stream string, at func(size int) int) {
	t.Helper()
	name := filepath.Join(data, "nats", "jetstream", "TIDEMARK", "streams", stream, "msgs", "1.blk")
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	content[at(len(content))] ^= 0x55
	if err := os.WriteFile(name, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// damagedSite returns the data folder of a stopped site with an image that holds "precious", and
// with a damaged stream.
func damagedSite(t *testing.T, stream string) (data string) {
	t.Helper()
	data = t.TempDir()
	s := startServe(t, "--data", data, "--site", "east", "--node", "n1")
	for _, command := range []string{"pool create vms", "image create vms/prod/disk --size 1MiB"} {
		if code, _, messages := tidemark(t, "", append(strings.Fields(command), "--nats-url", s.values["nats"])...); code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
	}
	conn, err := nbdclient.Dial(t.Context(), "unix", s.socket, "vms/prod/disk")
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.WriteAt(t.Context(), []byte("precious"), 4096, true); err != nil {
		t.Fatal(err)
	}
	if err := conn.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.stop(t)
	damage(t, data, stream)
	return data
}

// servesPrecious starts a site and demands that it has its image, and takes writes.
func servesPrecious(t *testing.T, data string) *serving {
	t.Helper()
	s := startServe(t, "--data", data, "--node", "n1")
	conn, err := nbdclient.Dial(t.Context(), "unix", s.socket, "vms/prod/disk")
	if err != nil {
		t.Fatalf("%v; the log: %s", err, s.log)
	}
	got := make([]byte, 8)
	if err := conn.ReadAt(t.Context(), got, 4096); err != nil || string(got) != "precious" {
		t.Errorf("read %q, %v", got, err)
	}
	if err := conn.WriteAt(t.Context(), []byte("more"), 8192, true); err != nil {
		t.Error(err)
	}
	if err := conn.Close(t.Context()); err != nil {
		t.Error(err)
	}
	return s
}

// A damaged byte in a disposable or reproducible stream does not block access to images: the stream is rebuilt, and the
// old one is kept.
func TestDamagedStreamIsRebuilt(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, stream := range []string{"INSTANCES", "NOTIFICATIONS", "LIFECYCLE"} {
		t.Run(stream, func(t *testing.T) {
			t.Parallel()
			data := damagedSite(t, stream)
			servesPrecious(t, data)
			if kept, _ := filepath.Glob(filepath.Join(data, "nats", "aside", stream+"-*")); len(kept) != 1 {
				t.Errorf("%q is kept", kept)
			}
		})
	}
}

// If pools or directories are damaged, serve names the command that repairs them. That command shows its plan, executes
// it with --yes, and preserves the site's identity.
func TestMend(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, stream := range []string{"POOLS", "DIRECTORIES"} {
		t.Run(stream, func(t *testing.T) {
			t.Parallel()
			data := damagedSite(t, stream)
			refused := launchServe(t, "--data", data)
			if code := refused.wait(t); code == 0 || !strings.Contains(refused.log.String(), "tidemark mend --data "+data) {
				t.Fatalf("exit code %d, %s", code, refused.log)
			}
			before, err := os.ReadFile(filepath.Join(data, "site.json"))
			if err != nil {
				t.Fatal(err)
			}
			for range 2 {
				code, out, messages := tidemark(t, "", "mend", "--data", data)
				if code != 5 || !strings.Contains(out, "lost:") || !strings.Contains(messages, "--yes") {
					t.Fatalf("without --yes: exit code %d, %s%s", code, out, messages)
				}
			}
			if code, _, messages := tidemark(t, "", "mend", "--data", data, "--yes"); code != 0 {
				t.Fatal(messages)
			}
			if code, out, messages := tidemark(t, "", "mend", "--data", data); code != 0 || out != "" || !strings.Contains(messages, "nothing is damaged") {
				t.Errorf("again: exit code %d, %s%s", code, out, messages)
			}
			s := servesPrecious(t, data)
			if code, _, messages := tidemark(t, "", "mend", "--data", data, "--yes"); code != 5 {
				t.Errorf("while the site runs: exit code %d, %s", code, messages)
			}
			s.stop(t)
			if after, err := os.ReadFile(filepath.Join(data, "site.json")); err != nil || string(after) != string(before) {
				t.Errorf("the site was %s and is %s, %v", before, after, err)
			}
		})
	}
}

// After a kill the server cuts a damaged stream off where the damage begins, and says nothing. A
// directory that is forgotten by that is missed, because its copy is there, and comes back; so does
// a pool that has directories.
func TestMendWhatWasCutOff(t *testing.T) {
	tier.Medium(t)
	for stream, at := range map[string]string{"POOLS": "pool_created", "DIRECTORIES": "/late"} {
		t.Run(stream, func(t *testing.T) {
			t.Parallel()
			repairsTruncation(t, stream, at)
		})
	}
}

// repairsTruncation damages a stream where it first holds a text.
func repairsTruncation(t *testing.T, name, at string) {
	t.Helper()
	data := t.TempDir()
	s := startServe(t, "--data", data, "--site", "east", "--node", "n1")
	for _, command := range []string{"pool create vms", "image create vms/early/disk --size 1MiB", "image create vms/late/disk --size 1MiB"} {
		if code, _, messages := tidemark(t, "", append(strings.Fields(command), "--nats-url", s.values["nats"])...); code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
	}
	s.stop(t)
	stream := filepath.Join(data, "nats", "jetstream", "TIDEMARK", "streams", name, "msgs")
	content, err := os.ReadFile(filepath.Join(stream, "1.blk"))
	if err != nil {
		t.Fatal(err)
	}
	content[bytes.Index(content, []byte(at))] ^= 0x55
	if err := os.WriteFile(filepath.Join(stream, "1.blk"), content, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(stream, "index.db")); err != nil { // a kill leaves none that counts
		t.Fatal(err)
	}
	for range 2 {
		refused := launchServe(t, "--data", data)
		if code := refused.wait(t); code == 0 || !strings.Contains(refused.log.String(), "tidemark mend --data "+data) {
			t.Fatalf("exit code %d, %s", code, refused.log)
		}
	}
	if code, out, messages := tidemark(t, "", "mend", "--data", data, "--yes"); code != 0 || !strings.Contains(out, "restored:") {
		t.Fatalf("exit code %d, %s%s", code, out, messages)
	}
	if code, out, messages := tidemark(t, "", "mend", "--data", data); code != 0 || out != "" {
		t.Errorf("again: exit code %d, %s%s", code, out, messages)
	}
	s = startServe(t, "--data", data, "--node", "n1")
	for _, image := range []string{"vms/early/disk", "vms/late/disk"} {
		if code, _, messages := tidemark(t, "", "image", "info", image, "--nats-url", s.values["nats"]); code != 0 {
			t.Errorf("%s: %s", image, messages)
		}
	}
	if code, out, messages := tidemark(t, "", "pool", "list", "--nats-url", s.values["nats"]); code != 0 || !strings.Contains(out, "vms") {
		t.Errorf("pools: %s%s", out, messages)
	}
}

// Without a replica, a primary's copy that has lost its metadata is rebuilt from its journal.
func TestMendCopy(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := damagedSite(t, "INSTANCES")
	servesPrecious(t, data).stop(t)
	found, err := filepath.Glob(filepath.Join(data, "replicas", "*", "meta.db"))
	if err != nil || len(found) != 1 {
		t.Fatalf("%q, %v", found, err)
	}
	if err := os.Remove(found[0]); err != nil {
		t.Fatal(err)
	}
	if code, out, messages := tidemark(t, "", "mend", "--data", data, "--yes"); code != 0 || !strings.Contains(out, "from its journal") {
		t.Fatalf("exit code %d, %s%s", code, out, messages)
	}
	servesPrecious(t, data)
	if kept, _ := filepath.Glob(filepath.Join(data, "replicas", "*.aside-*", "layers", "*")); len(kept) == 0 {
		t.Error("the old files are gone")
	}
}

// A script that sets TIDEMARK_YES for all its commands can still look at a plan.
func TestEnvironmentCarriesOutNoPlan(t *testing.T) {
	t.Setenv("TIDEMARK_YES", "1")
	if code, out, messages := tidemark(t, "", "mend", "--data", damagedSite(t, "POOLS")); code != 5 {
		t.Errorf("exit code %d, %s%s", code, out, messages)
	}
}
