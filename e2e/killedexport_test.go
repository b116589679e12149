package e2e_test

import (
	"os/exec"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
)

// Of two exports that wait for their pipes, one is killed. The other is older, so it would be the first to lose its snapshot.
func TestKilledExportLosesItsSnapshot(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ExportSilence = 3 * api.SnapKeepInterval })
	s := startSite(t, "east")
	s.createImage("vms/db/disk", "8MiB")
	s.put("vms/db/disk", 0, incompressible(1<<20))
	export := func() (kill func()) {
		cmd := exec.CommandContext(t.Context(), tidemark, "image", "export", "vms/db/disk", "-", "--nats-url", "nats://"+s.nats)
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
	running := query[[]api.Snapshot](s, "snap", "list", "vms/db")[0].Snapshot
	export()()
	await(t, waitTimeout, "only the running export has a snapshot", func() error {
		all := query[[]api.Snapshot](s, "snap", "list", "vms/db")
		return unless(len(all) == 1 && all[0].Snapshot == running, "%+v", all)
	})
}
