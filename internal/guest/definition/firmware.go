package definition

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"maps"
	"path"
	"slices"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
)

// VariablesStem returns the file that libvirt chooses for a domain's UEFI variables, without the ending of its format.
func VariablesStem(domain string) string { return "/var/lib/libvirt/qemu/nvram/" + domain + "_VARS." }

// The formats of loaders and variables.
const (
	raw   = "raw"
	qcow2 = "qcow2"
)

// firmware is what a stored definition says about its firmware.
type firmware struct {
	uefi, x86 bool
	// secure is "yes" for the build that can enforce secure boot; the variables say whether it does. It is empty if unknown.
	secure   string
	enrolled string // "yes" or "no" if it is known whether new variables should hold the vendors' keys
	format   string // of the variables

	loader, template string // not trusted: only compared with the host's
}

// storedFirmware reads what a definition says about its firmware, and infers the rest from the names of its files.
func storedFirmware(root *element) firmware {
	system := root.child("os")
	loader := system.child("loader")
	nvram := system.child("nvram")
	f := firmware{
		uefi:     system.get("firmware") == "efi" || loader.get("type") == "pflash",
		x86:      slices.Contains([]string{"", "x86_64", "i686"}, system.child("type").get("arch")),
		format:   cmp.Or(nvram.get("format"), loader.get("format"), raw),
		loader:   loader.content(),
		template: nvram.get("template"),
	}

	switch {
	case f.x86:
		// The definition may not say which firmware libvirt has chosen. Then assume the build with secure boot if the machine
		// can run it, because that build suits all stored variables.
		isQ35 := strings.Contains(system.child("type").get("machine"), "q35")
		canBeSecure := isQ35 && root.child("features").child("smm").get("state") != "off"
		unrecorded := f.loader == "" && loader.get("secure") == ""
		inferred := canBeSecure && (isSecure(f.loader) || unrecorded)
		f.secure = yesNo(loader.get("secure") == "yes" || inferred)
	case isSecure(f.loader):
		f.secure = "yes"
	}
	if f.loader != "" {
		namesKeys := isSecure(f.template) || strings.Contains(f.loader, ".ms.")
		f.enrolled = yesNo(f.secure == "yes" && namesKeys)
	}

	// A feature that the definition states overrides what was inferred.
	for _, feature := range system.child("firmware").all("feature") {
		enabled := yesNo(feature.get("enabled") == "yes")
		switch feature.get("name") {
		case "secure-boot":
			f.secure = enabled
		case "enrolled-keys":
			f.enrolled = enabled
		}
	}
	return f
}

// unstoredState returns why a guest's record cannot hold the domain's TPM state or UEFI variables, with a remedy, or ""
// if it can. A record holds only two files: a separate file of UEFI variables, and the unencrypted state of an emulated
// TPM in libvirt's own folder.
func unstoredState(root *element) string {
	for _, tpm := range root.child("devices").all("tpm") {
		switch backend := tpm.child("backend"); {
		case backend.get("type") != "emulator":
			return "its TPM is a device or a program of its host: give it a TPM of the type emulator, or none"
		case backend.child("encryption") != nil:
			return "its TPM's state is encrypted with a secret of its host: give it a TPM without <encryption>"
		case backend.child("source") != nil:
			return "its TPM's state is not in libvirt's own folder: give it a TPM without <source>"
		}
	}
	if root.child("os").child("varstore") != nil {
		return "its UEFI variables are in a <varstore>: give it a firmware with an <nvram> of the type file"
	}
	loader := root.child("os").child("loader")
	nvram := root.child("os").child("nvram")
	notInFile := cmp.Or(nvram.get("type"), "file") != "file"
	insideLoader := loader.get("type") == "pflash" && loader.get("readonly") == "no" && nvram == nil
	if notInFile || insideLoader {
		return "its UEFI variables are not in a file of their own: give it an <nvram> of the type file"
	}
	return ""
}

// install writes a UEFI firmware of the host into the domain's XML. If the guest has stored UEFI variables, it picks a
// firmware file that fits them. Otherwise it lets libvirt choose. omitted gets what differs from the stored definition.
func (f firmware) install(root *element, o Options, omitted *omissions) error {
	if !f.uefi {
		return nil
	}
	system := root.child("os")
	smm := f.x86 && f.secure == "yes"
	if smm {
		feature := root.ensure("features").ensure("smm")
		omitted.compare(feature, newElement("smm", "state", "on"), "features/smm", "state")
		feature.set("state", "on")
	}
	if len(o.Variables) == 0 { // there are no stored variables that the firmware must fit
		f.letLibvirtChoose(system, listedLoaders(o.Capabilities), omitted)
		return nil
	}

	size, format, err := inspectVariables(o.Variables)
	if err != nil {
		return err
	}
	loader := newElement("loader", "readonly", "yes", "type", "pflash", "secure", yesNo(smm))
	if loader.text, err = f.choose(o, size, format); err != nil {
		return err
	}
	if f.loader != "" && f.loader != loader.text {
		omitted.add(attribute("os/loader", textField, f.loader) + " (the guest gets " + loader.text + ")")
	}
	system.add(loader)

	if format == qcow2 || formatOf(loader.text) == qcow2 {
		// Without a path, libvirt would give the variables the format of its template.
		nvram := newElement("nvram", "format", format)
		ending := strings.Replace(format, raw, "fd", 1)
		nvram.text = VariablesStem(root.child("name").text) + ending
		loader.set("format", formatOf(loader.text))
		system.add(nvram)
	}
	return nil
}

// letLibvirtChoose asks libvirt for any UEFI firmware with the stored features. loaders are those that the host lists.
func (f firmware) letLibvirtChoose(system *element, loaders []string, omitted *omissions) {
	system.set("firmware", "efi")
	askFor := func(feature, enabled string) {
		if enabled != "" {
			system.ensure("firmware").add(newElement("feature", "name", feature, "enabled", enabled))
		}
	}
	askFor("secure-boot", f.secure)
	askFor("enrolled-keys", f.enrolled)

	if f.loader != "" && !slices.Contains(loaders, f.loader) {
		omitted.add(attribute("os/loader", textField, f.loader) + " (libvirt chooses one)")
	}
	if f.template != "" && path.Dir(f.template) != path.Dir(f.loader) {
		omitted.add(attribute("os/nvram", "template", f.template) + " (libvirt chooses one)")
	}
}

// CheckVariables refuses stored UEFI variables that would make qemu open another file.
func CheckVariables(file []byte) error {
	_, _, err := inspectVariables(file)
	return err
}

// inspectVariables returns the format of a file of UEFI variables, raw or qcow2, and the size that the guest sees. It
// refuses a qcow2 file that refers to another file, because qemu would open that file at the host.
func inspectVariables(file []byte) (size uint64, format string, err error) {
	const headerBytes = 104
	const externalDataFile = 1 << 2 // a bit of the incompatible features
	if !bytes.HasPrefix(file, []byte("QFI\xfb")) {
		return uint64(len(file)), raw, nil
	}
	field := func(offset int) uint64 { return binary.BigEndian.Uint64(file[offset:]) }
	const backingFile, virtualSize, incompatibleFeatures = 8, 24, 72 // offsets in the header of a qcow2 file
	if len(file) < headerBytes || field(backingFile) != 0 || field(incompatibleFeatures)&externalDataFile != 0 {
		return 0, "", fault.New(fault.Corrupt, "the stored UEFI variables are a qcow2 file that is cut short or refers to another file")
	}
	return field(virtualSize), qcow2, nil
}

func listedLoaders(host *libvirtxml.DomainCaps) []string {
	if host == nil || host.OS == nil || host.OS.Loader == nil {
		return nil
	}
	return host.OS.Loader.Values
}

// Loaders returns the files in which a host may have UEFI firmware. Those are the files that libvirt lists, and for
// each OVMF build of 4 MiB also the build of 2 MiB. Debian 12 has the smaller builds although its libvirt does not list
// them. Debian 13 lacks them, so a returned file need not exist.
func Loaders(host *libvirtxml.DomainCaps) []string {
	loaders := slices.Clone(listedLoaders(host))
	for _, loader := range listedLoaders(host) {
		if strings.HasPrefix(loader, "/usr/share/OVMF/OVMF_CODE_4M") {
			loaders = append(loaders, strings.Replace(loader, "_4M", "", 1))
		}
	}
	return loaders
}

// Loader returns the file of the firmware, if the definition names one. Open it only if the definition is the host's own.
func (d *Definition) Loader() string { return d.firmware.loader }

// Fits reports whether this definition, which must be the host's own, can use the UEFI variables in o without a change:
// they have the same format, and a size that suits the definition's firmware file.
func (d *Definition) Fits(o Options) bool {
	size, format, err := inspectVariables(o.Variables)
	loader := cmp.Or(d.Loader(), cmp.Or(listedLoaders(o.Capabilities)...)) // libvirt prefers the first
	return err == nil && format == d.firmware.format && d.firmware.fits(o.Loaders[loader], size)
}

// fits reports whether a firmware file of loaderBytes suits UEFI variables of variablesBytes. A loaderBytes of zero
// means that the host lacks the file. On x86, OVMF's code and variables together fill a flash chip of 2 or 4 MiB, so
// the sum must be a whole number of MiB. With the variables of the other layout, a guest hangs at a black screen.
func (f firmware) fits(loaderBytes, variablesBytes uint64) bool {
	return loaderBytes > 0 && (!f.x86 || (loaderBytes+variablesBytes)%(1<<20) == 0)
}

// choose returns the path of a UEFI firmware file (a loader) of the host that suits the guest's stored variables, which
// have the given size and format. It prefers the file that the stored definition names. It infers a file's features,
// such as secure boot, from how distributions name the files.
func (f firmware) choose(o Options, size uint64, format string) (string, error) {
	inOrder := slices.Concat(Loaders(o.Capabilities), slices.Sorted(maps.Keys(o.Loaders)))
	fitting := slices.DeleteFunc(inOrder, func(loader string) bool {
		otherSecurity := f.secure != "" && yesNo(isSecure(loader)) != f.secure
		specialBuild := nameHas(loader, "sev", "tdx", ".cc.", "snakeoil")
		unsuited := otherSecurity || specialBuild
		return !f.fits(o.Loaders[loader], size) || (unsuited && loader != f.loader)
	})
	if len(fitting) == 0 {
		return "", fault.New(fault.NotFound, "this host has no UEFI firmware for the guest's %d bytes of variables (secure boot: %s): "+
			"install the firmware that its old host had, %.200q", size, cmp.Or(f.secure, "any"), cmp.Or(f.loader, "ovmf"))
	}

	fitting = slices.DeleteFunc(fitting, func(loader string) bool { return formatOf(loader) != format && !o.has(mixedFirmware) })
	switch {
	case len(fitting) == 0:
		return "", fault.New(fault.NotFound, "the guest's UEFI variables have the format %s, and this host's firmware has another: that needs libvirt 10.10", format)
	case slices.Contains(fitting, f.loader):
		return f.loader, nil
	}
	return fitting[0], nil
}

func formatOf(loader string) string {
	if nameHas(loader, ".qcow2") {
		return qcow2
	}
	return raw
}

func isSecure(file string) bool {
	return nameHas(file, "secboot", "secure", ".ms.", "smm", "snakeoil") && !nameHas(file, "no-secboot")
}

func nameHas(file string, parts ...string) bool {
	name := strings.ToLower(path.Base(file))
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(name, part) })
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
