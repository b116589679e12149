package definition

import (
	"bytes"
	"encoding/binary"
	"path"
	"slices"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
)

// The sizes of the variables of OVMF's two layouts. With the other layout's variables, a guest hangs at a black screen.
const (
	variables2M = 128 << 10
	variables4M = 528 << 10
)

// firmware is what a stored definition says about its firmware.
type firmware struct {
	uefi     bool
	secure   bool   // the build that can enforce secure boot; the variables say whether it does
	enrolled string // "yes" or "no" if it is known whether new variables should hold the vendors' keys
	loader   string // not trusted: only compared with the host's
}

func storedFirmware(root *element) firmware {
	system := root.child("os")
	loader := system.child("loader")
	f := firmware{uefi: system.get("firmware") == "efi" || loader.get("type") == "pflash", loader: loader.content()}
	// If libvirt chose and did not record its choice, take the secure build where it can run: it suits all variables.
	canBeSecure := strings.Contains(system.child("type").get("machine"), "q35") && root.child("features").child("smm").get("state") != "off"
	f.secure = loader.get("secure") == "yes" || canBeSecure && (isSecure(f.loader) || f.loader == "" && loader.get("secure") == "")
	if f.loader != "" {
		f.enrolled = yesNo(f.secure && (isSecure(system.child("nvram").get("template")) || strings.Contains(f.loader, ".ms.")))
	}
	for _, feature := range system.child("firmware").all("feature") {
		switch enabled := feature.get("enabled") == "yes"; feature.get("name") {
		case "secure-boot":
			f.secure = enabled
		case "enrolled-keys":
			f.enrolled = yesNo(enabled)
		}
	}
	return f
}

func (f firmware) install(root *element, o Options) error {
	if !f.uefi {
		return nil
	}
	system := root.child("os")
	if f.secure {
		root.ensure("features").ensure("smm").set("state", "on")
	}
	if len(o.Variables) == 0 { // any layout will do, so libvirt chooses
		system.set("firmware", "efi")
		features := system.ensure("firmware").add(newElement("feature", "name", "secure-boot", "enabled", yesNo(f.secure)))
		if f.enrolled != "" {
			features.add(newElement("feature", "name", "enrolled-keys", "enabled", f.enrolled))
		}
		return nil
	}
	size, format, err := inspectVariables(o.Variables)
	if err != nil {
		return err
	}
	loader := newElement("loader", "readonly", "yes", "type", "pflash", "secure", yesNo(f.secure), "format", format)
	if loader.text, err = f.choose(hostLoaders(o.Capabilities), size, format); err != nil {
		return err
	}
	if format != "" {
		system.ensure("nvram").set("format", format)
	}
	system.add(loader)
	return nil
}

// CheckVariables refuses stored UEFI variables that would make qemu open another file.
func CheckVariables(file []byte) error {
	_, _, err := inspectVariables(file)
	return err
}

// inspectVariables returns the size that the guest sees, and the file's format unless that is raw.
func inspectVariables(file []byte) (size uint64, format string, err error) {
	const headerBytes, externalDataFile = 104, 1 << 2
	if !bytes.HasPrefix(file, []byte("QFI\xfb")) {
		return uint64(len(file)), "", nil
	}
	field := func(offset int) uint64 { return binary.BigEndian.Uint64(file[offset:]) }
	const backingFile, virtualSize, incompatibleFeatures = 8, 24, 72
	if len(file) < headerBytes || field(backingFile) != 0 || field(incompatibleFeatures)&externalDataFile != 0 {
		return 0, "", fault.New(fault.Corrupt, "the stored UEFI variables are a qcow2 file that is cut short or refers to another file")
	}
	return field(virtualSize), "qcow2", nil
}

// debianFolder holds both layouts, of which libvirt lists only the larger.
const debianFolder = "/usr/share/OVMF/"

func hostLoaders(host *libvirtxml.DomainCaps) []string {
	if host == nil || host.OS == nil || host.OS.Loader == nil {
		return nil
	}
	loaders := slices.Clone(host.OS.Loader.Values)
	for _, loader := range host.OS.Loader.Values {
		if strings.HasPrefix(loader, debianFolder+"OVMF_CODE_4M") {
			loaders = append(loaders, strings.Replace(loader, "_4M", "", 1))
		}
	}
	return loaders
}

// choose picks one of the host's loaders. libvirt tells only their paths, so it relies on how distributions name them.
func (f firmware) choose(loaders []string, size uint64, format string) (string, error) {
	large := func(loader string) bool { return nameHas(loader, "4m") }
	marksLayouts := slices.ContainsFunc(loaders, large)
	fitting := slices.DeleteFunc(loaders, func(loader string) bool {
		wrongLayout := marksLayouts && size != map[bool]uint64{false: variables2M, true: variables4M}[large(loader)]
		return wrongLayout || nameHas(loader, ".qcow2") != (format == "qcow2")
	})
	if slices.Contains(fitting, f.loader) {
		return f.loader, nil
	}
	for _, loader := range fitting {
		if isSecure(loader) == f.secure && !nameHas(loader, "sev", "tdx", ".cc.", "snakeoil") {
			return loader, nil
		}
	}
	return "", fault.New(fault.NotFound, "this host has no UEFI firmware for the guest's %d bytes of variables (secure boot: %s): "+
		"install the package ovmf or edk2-ovmf that its old host had", size, yesNo(f.secure))
}

func isSecure(file string) bool { return nameHas(file, "secboot", "secure", ".ms.", "smm", "snakeoil") }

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
