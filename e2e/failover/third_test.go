package failover_test

import (
	"os"
	"regexp"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
)

// TestFollowersOfEachOther loses the primary of two followers, which then follow each other.
// It comes back and is demoted at once: the demotion reaches them, and one is promoted.
// It fails when a follower stays with a source that hears nothing, although a
// third site has more.
func TestFollowersOfEachOther(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	f := harness.NewFleet(t, []string{"east", "west", "north"}, harness.EveryPair(3))
	east, west := f.Sites[0], f.Sites[1]
	east.CreateImage("vms/prod/a", "8MiB", "--object-size", "1MiB")
	l := harness.NewLoad(t, 8<<20, "vms/prod/a")
	w := l.Start(east)
	w.AwaitWrites(100)
	for i, s := range f.Sites[1:] {
		s.Must("mirror", "add", "vms/prod")
		f.AwaitFollowing(0, i+1, "vms/prod")
	}
	east.Kill()
	w.Abandon()
	for _, s := range f.Sites[1:] {
		harness.Await(t, harness.WaitTimeout, s.Name+" follows the other one", func() error {
			m, err := s.MirrorNow("vms/prod")
			if err != nil {
				return err
			}
			source := lastSource(s)
			return harness.Unless(source != "east" && (m.State == "replaying" || m.State == "stalled"), "it is %s, from %q: %s", m.State, source, m.Error)
		})
	}
	east.Start()
	l.DemandComplete(east)
	east.Must("mirror", "demote", "vms/prod")
	awaitPromoted(t, west)
	l.DemandComplete(west)
	for _, i := range []int{0, 2} {
		f.AwaitFollowing(1, i, "vms/prod")
		l.DemandComplete(f.Sites[i])
	}
}

// lastSource returns the site that a replica last began to read from. Only its log tells:
// status keeps naming the primary.
func lastSource(s *harness.Site) string {
	s.T.Helper()
	log, err := os.ReadFile(s.Log)
	found := regexp.MustCompile(`"msg":"following".*"site":"(\w+)"`).FindAllSubmatch(log, -1)
	if len(found) == 0 {
		s.T.Fatalf("the log of %s names no source: %v", s.Name, err)
	}
	return string(found[len(found)-1][1])
}
