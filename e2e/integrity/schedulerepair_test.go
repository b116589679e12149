//go:build medium || long

package integrity_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestScheduleGoesOnOnceARepairIsVerified(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	v := harness.NewVault(t)
	s := harness.StartSite(t, "east", v.Flag())
	s.Must(harness.InVault("init")...)
	s.CreateImage("vms/a/disk", "1MiB")
	keys, saved := filepath.Join(v.Folder, "keys"), filepath.Join(v.Folder, "saved")
	if err := os.Rename(keys, saved); err != nil {
		t.Fatal(err)
	}
	s.Must("schedule", "create", "vms/a", "s", harness.LeapDay, "--backup=vault")
	fails := func(want bool) func() error {
		return func() error {
			last := harness.Query[[]api.Schedule](s, "schedule", "list", "vms/a")[0].LastBackup
			return harness.Unless(last != nil && (last.Error != "") == want, "%+v", last)
		}
	}
	harness.Await(t, harness.WaitTimeout, "the schedule fails", fails(true))
	if err := os.Rename(saved, keys); err != nil {
		t.Fatal(err)
	}
	s.Must(harness.InVault("verify")...)
	harness.Await(t, 5*time.Second, "the failure ends before the next regular try", fails(false))
}
