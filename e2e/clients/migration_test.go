//go:build medium || long

package clients_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/services/journal"
)

// startMonitor runs a qemu with the manual's disk and no system, and returns its monitor.
func startMonitor(t *testing.T, socket string, flags ...string) *harness.QemuShell {
	t.Helper()
	args := slices.Concat(strings.Fields("-accel tcg -m 16 -S -nodefaults -display none -monitor stdio"), harness.Recipe(t, "qemu-system-x86_64", socket), flags)
	q := harness.StartShell(t, "qemu-system-x86_64", "(qemu) ", args)
	q.Run("info status") // the first prompt comes before qemu listens
	return q
}

// TestLiveMigration keeps the source connected for longer than a second writer waits for one that works.
func TestLiveMigration(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "qemu-system-x86_64")
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = 2 * time.Second })
	for name, pass := range map[string]func(*harness.Site, *harness.QemuShell){
		"the source quits": func(_ *harness.Site, source *harness.QemuShell) { source.Send("quit") },
		"hand-over":        func(s *harness.Site, _ *harness.QemuShell) { s.Must("client", "hand-over", harness.RecipeImage) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartSite(t, "east")
			s.CreateImage(harness.RecipeImage, "8MiB")
			from, to := harness.StartGateway(t, []string{s.URL()}, "--cache", "writeback"), harness.StartGateway(t, []string{s.URL()})
			address := "unix:" + filepath.Join(to.Dir, "migration")
			source, destination := startMonitor(t, from.Socket), startMonitor(t, to.Socket, "-incoming", address)
			source.Run(harness.AsGuest + `"write -P 97 0 1"`)
			source.Run("migrate " + address)
			harness.Await(t, harness.WaitTimeout, "the guest has arrived", func() error {
				destination.Run("info migrate")
				return harness.Unless(harness.Contains(destination.Out.String(), "completed"), "it has not")
			})
			destination.Run("cont")
			destination.Send(harness.AsGuest + `"write -P 98 4k 1"`)
			to.AwaitLogged("writes wait for an idle writer", 1)
			pass(s, source)
			destination.Done()
			s.DemandHolds(harness.RecipeImage, "a", "b")
		})
	}
}
