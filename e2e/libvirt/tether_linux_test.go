//go:build medium || long

package libvirt_test

import (
	"errors"
	"os"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/device"
	"tidemark/internal/proto/deviceproto"
)

// The test holds the source's tether, because the source's qemu outlives the migration only for a moment.
func TestLibvirtGuestMigratesWithinOneGateway(t *testing.T) {
	t.Parallel()
	const disk = "vms/web/vda"
	_, first, second := guestAtTwoHosts(t, false)
	second.shell("hostname other") // libvirt demands it
	second.check(errors.Join(os.Remove(second.gateway.Socket), os.Link(first.gateway.Socket, second.gateway.Socket)))
	first.virsh("resume", "web")
	first.check(first.gateway.Dial(disk).WriteAt(t.Context(), harness.TextBlock("source"), 1<<20, true))
	tether := deviceproto.Request{Verb: deviceproto.Tether, ID: first.virsh("domuuid", "web"), Image: disk, Process: os.Getpid()}
	_, err := device.Ask(t.Context(), first.gateway.Socket, tether)
	first.check(err)
	first.check(harness.Unless(first.tryQemuIO("web", 0, "write -P 7 1M 4k") != nil, "the tether keeps no qemu out"))

	first.virsh("migrate", "--live", "--persistent", "web", second.uri(), "--migrateuri", "unix://"+second.path("/var/lib/libvirt/qemu/migration.sock"))
	second.qemuIO("web", 0, "write -P 8 1M 4k")
	second.qemuIO("web", 0, "read -P 8 1M 4k")
}
