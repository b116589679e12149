package definition

import (
	"fmt"
	"slices"
	"strings"
)

// Versions of libvirt, as it numbers them.
const (
	implicitWatchdog = 9_001_000  // adds a watchdog to each q35 domain
	mixedFirmware    = 10_010_000 // takes a loader and variables in different formats
)

// addition is an allowed part that libvirt has learnt since 9.0. An earlier one refuses it, or drops it without a word.
// Models of devices that the operator chose are not listed: the guest may need them, so libvirt's refusal stands.
type addition struct {
	since     uint64
	path      string
	model     string // if set, only elements of this model
	attribute string // if set, only this attribute of the element
}

// additions lists the parts of a definition that an older libvirt does not know, and that may be left out for it.
func additions() []addition {
	return []addition{
		// libvirt writes these by itself.
		{since: implicitWatchdog, path: "devices/watchdog", model: "itco"},
		{since: 9_001_000, path: "devices/panic", model: "pvpanic"},
		{since: 10_001_000, path: "cpu/topology", attribute: "clusters"},
		{since: 10_010_000, path: "devices/tpm/backend/profile"},
		// A guest runs without these.
		{since: 9_003_000, path: "cpu/maxphysaddr", attribute: "limit"},
		{since: 9_007_000, path: "devices/disk/blockio", attribute: "discard_granularity"},
		{since: 10_004_000, path: "features/ras"},
		{since: 10_007_000, path: "features/ps2"},
		{since: 10_007_000, path: "features/hyperv/emsr_bitmap"},
		{since: 10_007_000, path: "features/hyperv/xmm_input"},
		{since: 11_000_000, path: "features/hyperv/tlbflush/direct"},
		{since: 11_000_000, path: "features/hyperv/tlbflush/extended"},
	}
}

func (o Options) has(version uint64) bool { return o.Libvirt == 0 || o.Libvirt >= version }

// leaveOutAdditions removes what the host's libvirt does not know.
func leaveOutAdditions(root *element, o Options, omitted *omissions) {
	for _, a := range additions() {
		if !o.has(a.since) {
			a.leaveOut(root, a.path, omitted)
		}
	}
}

// leaveOut removes a, an XML element or attribute that the host's libvirt is too old for, from the elements at a path
// below parent. It names each removal in omitted.
func (a addition) leaveOut(parent *element, path string, omitted *omissions) {
	name, rest, _ := strings.Cut(path, "/")
	why := fmt.Sprintf(" (it needs libvirt %d.%d)", a.since/1_000_000, a.since/1000%1000)
	parent.children = slices.DeleteFunc(parent.children, func(e *element) bool {
		value := e.get(a.attribute)
		isAddedElement := a.attribute == "" && e.get("model") == a.model
		// Without its clusters, the rest of a topology would not add up to the guest's CPUs.
		needsAttribute := a.attribute == "clusters" && value != "" && value != "1"
		switch {
		case e.name != name:
		case rest != "":
			a.leaveOut(e, rest, omitted)
		case isAddedElement, needsAttribute:
			omitted.add(strings.TrimSuffix(a.path, name) + describe(e) + why)
			return true
		case value != "":
			omitted.add(attribute(a.path, a.attribute, value) + why)
			e.set(a.attribute, "")
		}
		return false
	})
}

// Libvirt returns the latest version of libvirt that can have written the definition. The parameter most is an upper
// limit for the result.
func (d *Definition) Libvirt(most uint64) uint64 {
	// From version 9.1 on, libvirt gives each q35 domain this watchdog.
	implicit := func(e *element) bool { return e.get("model") == "itco" }
	// So a q35 definition without it was written by an earlier version.
	if strings.Contains(d.Machine, "q35") && !slices.ContainsFunc(d.root.child("devices").all("watchdog"), implicit) {
		return min(most, implicitWatchdog-1)
	}
	return most
}
