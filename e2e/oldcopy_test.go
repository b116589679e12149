package e2e_test

import (
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestOldCopyIsDiscardedAsPrinted runs what dirmap says of the copy that a node kept. It says it only
// while the other node has everything: not while that does not hear the primary.
func TestOldCopyIsDiscardedAsPrinted(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir = "vms/a b"
	east := startSite(t, "east")
	west := newNodes(t, "west", "w2", "w3")
	peers(t, "vms", east, west.site)
	east.createImage(dir+"/disk", "1MiB")
	east.mark(dir, 0x11)
	west.must("mirror", "add", dir)
	awaitLevel(t, east, west.site, dir)
	first := west.awaitAt(dir, "").Node
	west.parts[first].stop(t)
	second := west.awaitAt(dir, first).Node
	awaitLevel(t, east, west.site, dir)
	west.parts[first] = west.serveAt(filepath.Join(west.dir, first), first, "--node", first, "--services", "replayer",
		"--nats-url", west.url(), "--nbd", "unix:"+west.socketOf(first), "--http", "")
	west.parts[first].awaitReady(t)
	dirmap := func(why string, offered bool) (commands []string) {
		t.Helper()
		await(t, waitTimeout, why, func() error {
			text := west.must("mirror", "dirmap", dir)
			commands = named(text)
			return unless(strings.Contains(text, "old copy") && (len(commands) == 1) == offered, "%s", text)
		})
		return commands
	}
	dirmap("the old copy may go", true)
	east.terminate()
	dirmap("the old copy may be needed", false)
	east.start()
	obey(t, dirmap("the old copy may go again", true)[0])
	if text := west.must("mirror", "dirmap", dir); strings.Contains(text, "old copy") {
		t.Errorf("it is still there: %s", text)
	}
	if p := west.awaitAt(dir, first); p.Node != second {
		t.Errorf("it is at %s", p.Node)
	}
	awaitOnePrimary(t, dir, east, west.site)
}
