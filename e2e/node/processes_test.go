//go:build medium || long

package node_test

import (
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestFourProcesses runs each service of both sites in a process of its own, kills each
// process of each site in turn, and starts it again: writing and mirroring go on. It was
// seen to fail when a follower that could not open its copy again gave up for good, and
// when a request to sync had no deadline.
func TestFourProcesses(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west := harness.NewQuartet(t, "east"), harness.NewQuartet(t, "west")
	west.Socket = filepath.Join(west.Dir, "ro") // it follows
	harness.Peers(t, "vms", east.Site, west.Site)
	east.CreateImage("vms/prod/a", "16MiB")
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east.Site, west.Site, "vms/prod")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	for _, q := range []*harness.Quartet{west, east} {
		for _, part := range []string{"notifier", "replayer", "policy", "journal"} {
			w := l.Start(east.Site)
			w.AwaitWrites(50)
			q.Parts[part].Kill()
			loses := q == east && (part == "journal" || part == "policy") // with its NATS
			if !loses {
				w.AwaitWrites(50)
				w.End()
			}
			q.Launch(part)
			q.Parts[part].AwaitReady(t)
			if loses {
				w.Abandon()
			}
			l.DemandComplete(east.Site)
			harness.AwaitLevel(t, east.Site, west.Site, "vms/prod")
			l.DemandComplete(west.Site)
		}
	}
	for _, q := range []*harness.Quartet{west, east} {
		sitetest.RequireSingleHost(t, q.JetStream().Conn())
		for _, part := range []string{"replayer", "journal", "notifier", "policy"} {
			if code := q.Parts[part].Stop(t); code != 0 {
				t.Errorf("%s/%s ended with exit code %d", q.Name, part, code)
			}
		}
	}
}
