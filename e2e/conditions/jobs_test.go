//go:build long

package conditions_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// awaitLayerWith waits until the file of a layer has some data, and returns its path and all its bytes.
func awaitLayerWith(t *testing.T, s *harness.Site, what string, data []byte) (layer string, stored []byte) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, what+" is in a layer", func() error {
		err := filepath.WalkDir(s.Data(), func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || layer != "" || !harness.Contains(path, "/layers/") {
				return err
			}
			if stored, err = os.ReadFile(path); bytes.Contains(stored, data) {
				layer = path
			}
			return err
		})
		return errors.Join(err, harness.Unless(layer != "", "none has it"))
	})
	return layer, stored
}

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
	// A write is answered before it is applied. It needs the parent then, for the rest of its first and last blocks.
	awaitLayerWith(t, s, "the clone's write", slices.Concat(content[:1], harness.Filled(2, 100_000), content[:1]))
	layer, stored := awaitLayerWith(t, s, "the parent's content", content)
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
