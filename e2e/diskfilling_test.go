//go:build long

package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/status/condition"
)

// The disk is filled by another program, to between one reserve and two: writes still succeed.
func TestConditionOfADiskThatIsNearlyFull(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := newSite(t, "east")
	s.onDisk("200")
	s.start()
	s.createWritten("vms/a/disk")
	o := observe(t, s)
	hog := filepath.Join(s.data(), "hog")
	if err := os.WriteFile(hog, make([]byte, 145<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	o.expect(condition.DiskFilling, s.node())
	if r := s.run("df"); r.code != 0 || !strings.Contains(r.stdout, " 200MiB ") || !strings.Contains(r.stdout, " 145.") {
		t.Error(r)
	}
	o.remedy(condition.DiskFilling, s.node(), looking("df", "what can be removed", func() {
		if err := os.Remove(hog); err != nil {
			t.Fatal(err)
		}
	}))
}
