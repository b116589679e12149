package failover_test

import (
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

// rounds is how often a directory is moved to the other site and back.
const rounds = 20

// TestTwentyRounds moves a directory to the other site and back twenty times, by demotion and promotion: unmodified,
// with writes before each move, and with either at random plus occasional kills of the former primary. After each move
// both sites hold the same content, nothing that was acknowledged is missing, and no site ever reports that the
// histories have diverged.
func TestTwentyRounds(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	for _, c := range []struct {
		name   string
		writes func() bool // before a move
		kill   func() bool // the site that was left
	}{
		{"unmodified", never, never},
		{"with writes", func() bool { return true }, never},
		{"by chance", func() bool { return seeded.Rand(t).IntN(2) == 0 }, func() bool { return seeded.Rand(t).IntN(4) == 0 }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			east, west := harness.Pair(t)
			images := []string{"vms/prod/a", "vms/prod/b"}
			for _, image := range images {
				east.CreateImage(image, "8MiB", "--object-size", "1MiB")
			}
			west.Must("mirror", "add", "vms/prod")
			harness.AwaitLevel(t, east, west, "vms/prod")
			l := harness.NewLoad(t, 8<<20, images...)
			primary, other := east, west
			for range 2 * sitetest.Rounds(rounds) {
				if c.writes() {
					w := l.Start(primary)
					w.AwaitWrites(seeded.Rand(t).Int64N(100))
					w.End()
				}
				primary.Must("mirror", "demote", "vms/prod")
				awaitPromoted(t, other)
				if c.kill() {
					killAndStart(t, primary)
				}
				primary, other = other, primary
				l.DemandComplete(primary)
				harness.AwaitLevel(t, primary, other, "vms/prod")
				harness.SameContent(t, primary, other, images...)
			}
			for _, s := range []*harness.Site{east, west} {
				if split := s.Lifecycle("diverged"); len(split) > 0 {
					t.Errorf("%s saw a split brain: %q", s.Name, split)
				}
			}
		})
	}
}

// killAndStart kills a site, which must be ready again soon: it has almost nothing to
// recover.
func killAndStart(t *testing.T, s *harness.Site) {
	t.Helper()
	s.Kill()
	began := time.Now()
	s.Start()
	sitetest.Prompt(t, s.Name+" is ready after a kill", began, 15*time.Second)
}

func never() bool { return false }
