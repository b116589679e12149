//go:build long

package conditions_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// The disk is filled by another program, to between one reserve and two: writes still succeed.
func TestConditionOfADiskThatIsNearlyFull(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.NewSite(t, "east")
	s.OnDisk("200")
	s.Start()
	createWritten(s, "vms/a/disk")
	o := observe(t, s)
	hog := filepath.Join(s.Data(), "hog")
	if err := os.WriteFile(hog, make([]byte, 145<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	o.expect(condition.DiskFilling, s.Node())
	if r := s.Run("df"); r.Code != 0 || !strings.Contains(r.Stdout, " 200MiB ") || !strings.Contains(r.Stdout, " 145.") {
		t.Error(r)
	}
	o.remedy(condition.DiskFilling, s.Node(), looking("df", "what can be removed", func() {
		if err := os.Remove(hog); err != nil {
			t.Fatal(err)
		}
	}))
}
