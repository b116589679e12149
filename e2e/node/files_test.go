//go:build medium || long

package node_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestTooFewFiles: a site that may not open enough files says so, once, and what helps.
func TestTooFewFiles(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.NewSite(t, "east")
	s.Within = []string{"bash", "-c", `ulimit -n 120; exec "$0" "$@"`}
	s.Start()
	s.Must("pool", "create", "vms")
	// The first failure must come from the limit, so the timeout outlasts a stall of a busy machine.
	for i := 0; ; i++ {
		if r := s.Run("image", "create", fmt.Sprintf("vms/%d/disk", i), "--size", "1MiB", "--timeout", "20s"); r.Code != 0 {
			t.Log(r)
			break
		}
	}
	harness.Await(t, harness.WaitTimeout, "status names the limit", func() error {
		status, err := harness.Try[struct {
			Attention []struct{ What, Message, Do string }
		}](s, "status")
		if err != nil {
			return err
		}
		about := status.Attention
		i := slices.IndexFunc(about, func(a struct{ What, Message, Do string }) bool { return a.What == "open files" })
		return harness.Unless(i >= 0 && strings.Contains(about[i].Message, "may have 120") && strings.Contains(about[i].Do, "LimitNOFILE"), "%+v", about)
	})
}
