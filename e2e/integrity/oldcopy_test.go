//go:build medium || long

package integrity_test

import (
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestOldCopyIsDiscardedAsPrinted runs what dirmap says of the copy that a node kept. It says it only
// while the other node has everything: not while that does not hear the primary.
func TestOldCopyIsDiscardedAsPrinted(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir = "vms/a b"
	east := harness.StartSite(t, "east")
	west := harness.NewNodes(t, "west", "w2", "w3")
	harness.Peers(t, "vms", east, west.Site)
	east.CreateImage(dir+"/disk", "1MiB")
	east.Mark(dir, 0x11)
	west.Must("mirror", "add", dir)
	harness.AwaitLevel(t, east, west.Site, dir)
	first := west.AwaitAt(dir, "").Node
	west.Parts[first].Stop(t)
	second := west.AwaitAt(dir, first).Node
	harness.AwaitLevel(t, east, west.Site, dir)
	west.Parts[first] = west.ServeAt(filepath.Join(west.Dir, first), first, "--node", first, "--services", "replayer",
		"--nats-url", west.URL(), "--nbd", "unix:"+west.SocketOf(first), "--http", "")
	west.Parts[first].AwaitReady(t)
	dirmap := func(why string, offered bool) (commands []string) {
		t.Helper()
		harness.Await(t, harness.WaitTimeout, why, func() error {
			text := west.Must("mirror", "dirmap", dir)
			commands = harness.Named(text)
			return harness.Unless(strings.Contains(text, "old copy") && (len(commands) == 1) == offered, "%s", text)
		})
		return commands
	}
	dirmap("the old copy may go", true)
	east.Terminate()
	dirmap("the old copy may be needed", false)
	east.Start()
	harness.Obey(t, dirmap("the old copy may go again", true)[0])
	if text := west.Must("mirror", "dirmap", dir); strings.Contains(text, "old copy") {
		t.Errorf("it is still there: %s", text)
	}
	if p := west.AwaitAt(dir, first); p.Node != second {
		t.Errorf("it is at %s", p.Node)
	}
	awaitOnePrimary(t, dir, east, west.Site)
}
