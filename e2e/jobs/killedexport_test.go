//go:build medium || long

package jobs_test

import (
	"os/exec"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
)

// Of two exports that wait for their pipes, one is killed. The other is older, so it would be the first to lose its snapshot.
func TestKilledExportLosesItsSnapshot(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ExportSilence = 3 * api.SnapKeepInterval })
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/db/disk", "8MiB")
	s.Put("vms/db/disk", 0, harness.Incompressible(1<<20))
	export := func() (kill func()) {
		cmd := exec.CommandContext(t.Context(), harness.Program, "image", "export", "vms/db/disk", "-", "--nats-url", "nats://"+s.NATS)
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err == nil {
			_, err = out.Read(make([]byte, 1))
		}
		if err != nil {
			t.Fatal(err)
		}
		return func() { cmd.Process.Kill(); cmd.Wait() }
	}
	defer export()()
	running := harness.Query[[]api.Snapshot](s, "snap", "list", "vms/db")[0].Snapshot
	export()()
	harness.Await(t, harness.WaitTimeout, "only the running export has a snapshot", func() error {
		all := harness.Query[[]api.Snapshot](s, "snap", "list", "vms/db")
		return harness.Unless(len(all) == 1 && all[0].Snapshot == running, "%+v", all)
	})
}
