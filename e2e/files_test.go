package e2e_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestTooFewFiles: a site that may not open enough files says so, once, and what helps.
func TestTooFewFiles(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := newSite(t, "east")
	s.within = []string{"bash", "-c", `ulimit -n 120; exec "$0" "$@"`}
	s.start()
	s.must("pool", "create", "vms")
	// The first failure must come from the limit, so the timeout outlasts a stall of a busy machine.
	for i := 0; ; i++ {
		if r := s.run("image", "create", fmt.Sprintf("vms/%d/disk", i), "--size", "1MiB", "--timeout", "20s"); r.code != 0 {
			t.Log(r)
			break
		}
	}
	await(t, waitTimeout, "status names the limit", func() error {
		status, err := try[struct {
			Attention []struct{ What, Message, Do string }
		}](s, "status")
		if err != nil {
			return err
		}
		about := status.Attention
		i := slices.IndexFunc(about, func(a struct{ What, Message, Do string }) bool { return a.What == "open files" })
		return unless(i >= 0 && strings.Contains(about[i].Message, "may have 120") && strings.Contains(about[i].Do, "LimitNOFILE"), "%+v", about)
	})
}
