//go:build long

package e2e_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/status/condition"
)

// A flatten cannot read the clone's parent until its file is back.
func TestConditionOfAPausedJob(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	o := observe(t, s)
	content := filled(0x5a, 1<<20)
	s.createImage("vms/a/a", "1MiB")
	s.put("vms/a/a", 0, content)
	writtenClone(s, "vms/a")
	var layer string
	var stored []byte
	await(t, waitTimeout, "the parent's content is in a layer", func() error {
		err := filepath.WalkDir(s.data(), func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || layer != "" || !contains(path, "/layers/") {
				return err
			}
			if stored, err = os.ReadFile(path); bytes.Contains(stored, content) {
				layer = path
			}
			return err
		})
		return errors.Join(err, unless(layer != "", "none has it"))
	})
	if err := os.Truncate(layer, 0); err != nil {
		t.Fatal(err)
	}
	if r := s.run("flatten", "vms/a/c", "--on-error", "stop"); !contains(r.stderr, "is paused by an error") {
		t.Fatal(r)
	}
	o.expect(condition.JobPaused, "vms/a/c")
	o.remedy(condition.JobPaused, "vms/a/c", pastingAfter("job resume", "", func() {
		if err := os.WriteFile(layer, stored, 0o600); err != nil {
			t.Fatal(err)
		}
	}))
}
