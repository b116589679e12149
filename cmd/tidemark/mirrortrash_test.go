package main

import (
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// An image that was removed at the primary can be restored at the replica: in another directory while that
// follows, and in its own once it is promoted; also after a resync, and whatever was killed.
func TestRemovedImageIsRestored(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	n := &namesakes{t, map[string]*serving{}}
	for _, name := range []string{"east", "west"} {
		n.sites[name] = startServe(t, "--data", t.TempDir(), "--site", name, "--node", name+"1")
		n.must(name, "", "pool", "create", "p")
	}
	n.must("east", "", "image", "create", "p/x/disk0", "--size", "4MiB")
	n.must("east", "", "image", "create", "p/x/stays", "--size", "1MiB")
	n.must("east", "", "image", "fill", "p/x/disk0", "--offset", "1MiB", "--length", "64KiB", "--pattern", "5a")
	n.must("west", n.must("east", "", "mirror", "peer", "create-token", "p"), "mirror", "peer", "import-token", "p")
	n.must("west", "", "mirror", "add", "p/x")
	n.follows("west follows", "p/x/disk0", "p/x/stays")
	n.must("west", "", "mirror", "set", "p/x", "--keep-removed", "7d")
	sitetest.Eventually(t, "the setting is in force", func() bool {
		code, _, messages := n.run("west", "", "mirror", "trash", "list", "p/x")
		return code == 0 && !strings.Contains(messages, "not kept")
	})
	n.must("east", "", "image", "remove", "p/x/disk0")
	kept := func() bool { return strings.Contains(n.must("west", "", "mirror", "trash", "list", "p"), "p/x/disk0") }
	sitetest.Eventually(t, "the image is kept", kept)
	n.must("west", "", "mirror", "verify", "p/x")

	if code, _, messages := n.run("west", "", "mirror", "trash", "restore", "p/x/disk0", "back"); code != 5 || !strings.Contains(messages, "not primary") {
		t.Errorf("restored where the site follows: exit code %d: %s", code, messages)
	}
	if out := n.must("west", "", "mirror", "trash", "restore", "p/x/disk0", "p/rescued/back"); !strings.Contains(out, "64KiB") {
		t.Errorf("it came back as\n%s", out)
	}
	n.must("west", "", "mirror", "resync", "p/x")
	n.follows("the resync has ended", "p/x/stays")
	sitetest.Eventually(t, "the image outlasts it", kept)
	n.must("east", "", "mirror", "demote", "p/x")
	n.must("west", "", "mirror", "promote", "p/x")
	if out := n.must("west", "", "mirror", "trash", "restore", "p/x/disk0", "disk0"); !strings.Contains(out, "64KiB") {
		t.Errorf("it came back as\n%s", out)
	}
	n.must("west", "", "mirror", "trash", "remove", "p/x/disk0")
	if kept() {
		t.Error("it is still kept")
	}
}
