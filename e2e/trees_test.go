package e2e_test

import (
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestTreeOfReleasedVersion follows all directories of a site of the released version, including those created later.
// That version does not support trees, and admits only peers with a key.
func TestTreeOfReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := newSite(t, "east", "--auth"), newSite(t, "west", "--auth")
	east.binary = firstRelease.program(t)
	for _, s := range []*site{east, west} {
		s.creds = filepath.Join(s.data(), "operator.nk")
		s.launch()
	}
	east.awaitReady(t)
	west.awaitReady(t)
	peers(t, "vms", east, west)
	east.createImage("vms/prod/a", "1MiB")
	west.must("mirror", "add", "vms", "--all")
	awaitLevel(t, east, west, "vms/prod")
	east.createImage("vms/prod/later/b", "1MiB")
	west.awaitState("vms/prod/later", "replaying")
	awaitLevel(t, east, west, "vms/prod/later")
}
