package sitetest

import (
	"testing"

	"tidemark/internal/cluster/site"
	"tidemark/internal/harness/sitetest/tier"
)

func TestClusterIsOneSite(t *testing.T) {
	tier.Medium(t)
	for _, s := range StartCluster(t, "east", 3) {
		Eventually(t, s.Node.Name+" knows the site", func() bool {
			known, err := site.Current(t.Context(), s.Bus)
			return err == nil && known == s.Node.Site
		})
	}
}
