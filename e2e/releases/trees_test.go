//go:build medium || long

package releases_test

import (
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestTreeOfReleasedVersion follows all directories of a site of the released version, including those created later.
// That version does not support trees, and admits only peers with a key.
func TestTreeOfReleasedVersion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.NewSite(t, "east", "--auth"), harness.NewSite(t, "west", "--auth")
	east.Binary = harness.FirstRelease.Program(t)
	for _, s := range []*harness.Site{east, west} {
		s.Creds = filepath.Join(s.Data(), "operator.nk")
		s.Launch()
	}
	east.AwaitReady(t)
	west.AwaitReady(t)
	harness.Peers(t, "vms", east, west)
	east.CreateImage("vms/prod/a", "1MiB")
	west.Must("mirror", "add", "vms", "--all")
	harness.AwaitLevel(t, east, west, "vms/prod")
	east.CreateImage("vms/prod/later/b", "1MiB")
	west.AwaitState("vms/prod/later", "replaying")
	harness.AwaitLevel(t, east, west, "vms/prod/later")
}
