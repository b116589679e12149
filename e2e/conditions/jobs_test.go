//go:build long

package conditions_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// A flatten cannot read the clone's parent until its file is back.
func TestConditionOfAPausedJob(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	o := observe(t, s)
	content := harness.Filled(0x5a, 1<<20)
	s.CreateImage("vms/a/a", "1MiB")
	s.Put("vms/a/a", 0, content)
	harness.WrittenClone(s, "vms/a")
	var layer string
	var stored []byte
	harness.Await(t, harness.WaitTimeout, "the parent's content is in a layer", func() error {
		err := filepath.WalkDir(s.Data(), func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || layer != "" || !harness.Contains(path, "/layers/") {
				return err
			}
			if stored, err = os.ReadFile(path); bytes.Contains(stored, content) {
				layer = path
			}
			return err
		})
		return errors.Join(err, harness.Unless(layer != "", "none has it"))
	})
	if err := os.Truncate(layer, 0); err != nil {
		t.Fatal(err)
	}
	if r := s.Run("flatten", "vms/a/c", "--on-error", "stop"); !harness.Contains(r.Stderr, "is paused by an error") {
		t.Fatal(r)
	}
	o.expect(condition.JobPaused, "vms/a/c")
	o.remedy(condition.JobPaused, "vms/a/c", pastingAfter("job resume", "", func() {
		if err := os.WriteFile(layer, stored, 0o600); err != nil {
			t.Fatal(err)
		}
	}))
}
