package e2e_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/services/journal"
)

const (
	recipeImage = "vms/db/disk0"
	// asGuest begins a monitor command that uses the guest's disk through its device.
	asGuest = "qemu-io -d /machine/peripheral-anon/device[0]/virtio-backend "
)

// startMonitor runs a qemu with the manual's disk and no system, and returns its monitor.
func startMonitor(t *testing.T, socket string, flags ...string) *qemuShell {
	t.Helper()
	args := slices.Concat(strings.Fields("-accel tcg -m 16 -S -nodefaults -display none -monitor stdio"), recipe(t, "qemu-system-x86_64", socket), flags)
	q := startShell(t, "qemu-system-x86_64", "(qemu) ", args)
	q.run("info status") // the first prompt comes before qemu listens
	return q
}

// TestLiveMigration keeps the source connected for longer than a second writer waits for one that works.
func TestLiveMigration(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	need(t, "qemu-system-x86_64")
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = 2 * time.Second })
	for name, pass := range map[string]func(*site, *qemuShell){
		"the source quits": func(_ *site, source *qemuShell) { source.send("quit") },
		"hand-over":        func(s *site, _ *qemuShell) { s.must("client", "hand-over", recipeImage) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, "east")
			s.createImage(recipeImage, "8MiB")
			from, to := startGateway(t, []string{s.url()}, "--cache", "writeback"), startGateway(t, []string{s.url()})
			address := "unix:" + filepath.Join(to.dir, "migration")
			source, destination := startMonitor(t, from.socket), startMonitor(t, to.socket, "-incoming", address)
			source.run(asGuest + `"write -P 97 0 1"`)
			source.run("migrate " + address)
			await(t, waitTimeout, "the guest has arrived", func() error {
				destination.run("info migrate")
				return unless(contains(destination.out.String(), "completed"), "it has not")
			})
			destination.run("cont")
			destination.send(asGuest + `"write -P 98 4k 1"`)
			to.awaitLogged("writes wait for an idle writer", 1)
			pass(s, source)
			destination.done()
			s.demandHolds(recipeImage, "a", "b")
		})
	}
}
