package e2e_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestScheduleGoesOnOnceARepairIsVerified(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	v := newVault(t)
	s := startSite(t, "east", v.flag())
	s.must(inVault("init")...)
	s.createImage("vms/a/disk", "1MiB")
	keys, saved := filepath.Join(v.folder, "keys"), filepath.Join(v.folder, "saved")
	if err := os.Rename(keys, saved); err != nil {
		t.Fatal(err)
	}
	s.must("schedule", "create", "vms/a", "s", leapDay, "--backup=vault")
	fails := func(want bool) func() error {
		return func() error {
			last := query[[]api.Schedule](s, "schedule", "list", "vms/a")[0].LastBackup
			return unless(last != nil && (last.Error != "") == want, "%+v", last)
		}
	}
	await(t, waitTimeout, "the schedule fails", fails(true))
	if err := os.Rename(saved, keys); err != nil {
		t.Fatal(err)
	}
	s.must(inVault("verify")...)
	await(t, 5*time.Second, "the failure ends before the next regular try", fails(false))
}
