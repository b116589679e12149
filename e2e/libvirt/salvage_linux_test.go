//go:build medium || long

package libvirt_test

import (
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestLibvirtSalvagedGuestBoots kills a site under a Linux guest that syncs a record each second, and then follows the
// page "Tidemark does not start".
func TestLibvirtSalvagedGuestBoots(t *testing.T) {
	needLibvirt(t)
	tier.Long(t)
	t.Parallel()
	s, web := harness.StartSite(t, "east", "--journal-checkpoint-age", "10m"), libvirtDomain{name: "web", linux: true}
	s.EnsurePool("vms")
	h := startLibvirtHost(t, "hv1", s)
	h.define(web)
	h.virsh("start", "web")
	h.must(s, "guest", "protect", "web", "vms/web")
	s.Terminate() // for a checkpoint that has the images
	s.Start()
	h.awaitRecord(web)
	last := h.awaitRecord(web)
	s.Kill()
	h.virsh("destroy", "web")

	disk := harness.MustSalvage(t, s.Data(), "vms/web/vda")
	if disk.Replayed == 0 || !slices.Contains(web.recordsOn(t, disk.File), last) {
		t.Fatalf("no replay has brought the record %v: %+v", last, disk)
	}
	page := harness.TextOf("../../docs/emergencies/does-not-start.md")
	element := regexp.MustCompile(`(?s)<disk .*?</disk>`)
	onFile := regexp.MustCompile(`/var/\S+\.raw`).ReplaceAllLiteralString(element.FindString(page), h.write("vda.raw", string(harness.FileOf(t, disk.File))))
	xml := harness.TextOf(harness.MustSalvage(t, s.Data(), "vms/web", "--guest", "definition").File)
	xml = regexp.MustCompile(`<tidemark:guest .*/>`).ReplaceAllString(element.ReplaceAllLiteralString(xml, onFile), "")
	h.shell("cd " + filepath.Dir(h.write("web.xml", xml)) + "\n" + regexp.MustCompile("virsh define[^`]*").FindString(page))
	next := h.awaitRecord(web)
	if t.Logf("after %d replayed writes, the guest goes on from %v to %v", disk.Replayed, last, next); next.boot == last.boot || next.number <= last.number {
		t.Fail()
	}
}
