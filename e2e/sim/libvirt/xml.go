package libvirt

import (
	"fmt"
	"regexp"
	"strings"

	"libvirt.org/go/libvirtxml"
)

const emulator = "/usr/bin/qemu-system-x86_64"

// Definition returns the XML of a domain whose disks are exports of the NBD server at a socket.
func Definition(name, socket string, exports []string) string {
	var disks string
	for i, export := range exports {
		disks += fmt.Sprintf(`<disk type='network' device='disk'><driver name='qemu' type='raw' cache='none'/>
			<source protocol='nbd' name='%s'><host transport='unix' socket='%s'/></source><target dev='vd%c' bus='virtio'/></disk>`,
			export, socket, 'a'+i)
	}
	return fmt.Sprintf(`<domain type='kvm'><name>%s</name><memory unit='KiB'>262144</memory><vcpu>1</vcpu>
		<os><type arch='x86_64' machine='pc-q35-7.2'>hvm</type></os><devices><emulator>%s</emulator>%s</devices></domain>`, name, emulator, disks)
}

var emptyElement = regexp.MustCompile(`(<[^/<>][^<>]*[^/<>])></[^<>]+>`)

// format writes a domain with libvirt's quotes and empty elements.
func format(d *libvirtxml.Domain) string {
	text, _ := d.Marshal() // it has been parsed
	return emptyElement.ReplaceAllString(strings.ReplaceAll(text, `"`, "'"), "$1/>") + "\n"
}

// liveCopy returns the description of a domain that runs with an id.
func liveCopy(config *libvirtxml.Domain, id int) *libvirtxml.Domain {
	live := new(libvirtxml.Domain)
	_ = live.Unmarshal(format(config)) // it has been parsed
	live.ID = &id
	for i := range live.Devices.Disks {
		live.Devices.Disks[i].Alias = &libvirtxml.DomainAlias{Name: fmt.Sprint("virtio-disk", i)}
		live.Devices.Disks[i].Source.Index = uint(i + 1)
	}
	return live
}

// setMetadata replaces the element of a namespace, which must have no children.
func setMetadata(d *libvirtxml.Domain, namespace, prefix, element string) {
	var others string
	if d.Metadata != nil {
		others = regexp.MustCompile(`<[^<>]*`+regexp.QuoteMeta(namespace)+`[^<>]*/>`).ReplaceAllString(d.Metadata.XML, "")
	}
	if name, attributes, found := strings.Cut(strings.TrimPrefix(element, "<"), " "); found {
		element = fmt.Sprintf(`<%s:%s xmlns:%[1]s="%[3]s" %s`, prefix, name, namespace, attributes)
	}
	d.Metadata = &libvirtxml.DomainMetadata{XML: others + element}
}
