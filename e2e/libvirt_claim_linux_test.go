package e2e_test

import (
	"errors"
	"os"
	"testing"

	"tidemark/internal/device"
	"tidemark/internal/proto/deviceproto"
)

// The test holds the source's claim, because the source's qemu outlives the migration only for a moment.
func TestLibvirtGuestMigratesWithinOneGateway(t *testing.T) {
	const disk = "vms/web/vda"
	_, first, second := guestAtTwoHosts(t, false)
	second.shell("hostname other") // libvirt demands it
	second.check(errors.Join(os.Remove(second.gateway.socket), os.Link(first.gateway.socket, second.gateway.socket)))
	first.virsh("resume", "web")
	first.check(first.gateway.dial(disk).WriteAt(t.Context(), textBlock("source"), 1<<20, true))
	claim := deviceproto.Request{Verb: deviceproto.Claim, ID: first.virsh("domuuid", "web"), Image: disk, Process: os.Getpid()}
	_, err := device.Ask(t.Context(), first.gateway.socket, claim)
	first.check(err)
	first.check(unless(first.tryQemuIO("web", 0, "write -P 7 1M 4k") != nil, "the claim keeps no qemu out"))

	first.virsh("migrate", "--live", "--persistent", "web", second.uri(), "--migrateuri", "unix://"+second.path("/var/lib/libvirt/qemu/migration.sock"))
	second.qemuIO("web", 0, "write -P 8 1M 4k")
	second.qemuIO("web", 0, "read -P 8 1M 4k")
}
