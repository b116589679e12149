package move

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/device"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
)

type disk = libvirtxml.DomainDisk

// view is a domain at one moment.
type view struct {
	state hypervisor.State
	text  string             // of next
	next  *libvirtxml.Domain // the definition for the next start
	live  *libvirtxml.Domain // the same while the domain is stopped
}

// diskOf returns the domain's disk with a target such as vda, or the zero disk if there is none.
func diskOf(d *libvirtxml.Domain, target string) disk {
	found, _ := lists.Find(d.Devices.Disks, func(k disk) bool { return k.Target.Dev == target })
	return found
}

func removable(d disk) bool { return d.Device == "cdrom" || d.Device == "floppy" }

// imageOf returns the Tidemark image that a disk uses, and how it is attached: over NBD at the gateway's socket, or as
// a mapped device. For any other disk, both results are empty.
func imageOf(d disk, gateway string) (events.ImageName, Attachment) {
	export, mapped := strings.CutPrefix(guest.DiskLocation(d.Source), device.LinksDefault+"/")
	attachment := Device
	if !mapped {
		if d.Source == nil || d.Source.Network == nil {
			return events.ImageName{}, ""
		}
		if hosts := d.Source.Network.Hosts; len(hosts) != 1 || hosts[0].Socket != gateway {
			return events.ImageName{}, ""
		}
		export = d.Source.Network.Name
		attachment = NBD
	}
	name, err := events.ParseImage(export)
	if err != nil {
		return events.ImageName{}, ""
	}
	return name, attachment
}

// pending returns the targets of the domain's disks for which moves returns true. If some of those disks cannot be
// moved, it returns an error that gives the reason for each.
func (v view) pending(moves func(disk) bool) (targets []string, _ error) {
	var problems []string
	for _, live := range v.live.Devices.Disks {
		next := diskOf(v.next, live.Target.Dev)
		inDefinition := next.Target != nil
		if moves(live) || (inDefinition && moves(next)) {
			targets = append(targets, live.Target.Dev)
			if reason := cmp.Or(obstacle(live), mismatch(live, next)); reason != "" {
				problems = append(problems, live.Target.Dev+" "+reason)
			}
		}
	}
	for _, next := range v.next.Devices.Disks {
		if moves(next) && diskOf(v.live, next.Target.Dev).Target == nil {
			problems = append(problems, next.Target.Dev+" is only in the definition: attach it to the running guest too, or shut that down")
		}
	}
	if len(problems) > 0 {
		return nil, fault.New(fault.Busy, "cannot move the disks of %s: %s", v.next.Name, strings.Join(problems, "; "))
	}
	return targets, nil
}

// obstacle says why a disk cannot move, or returns "" if it can.
func obstacle(d disk) string {
	switch {
	case removable(d):
		return "is a removable medium: eject it"
	case d.Device == "lun":
		return "passes SCSI commands to a device: make it device='disk', or detach it"
	case guest.DiskLocation(d.Source) == "":
		return "is no file, block device, volume or network disk: detach it"
	case d.Shareable != nil:
		return "is shareable, and other guests would stay on the old disk: detach it"
	case d.Transient != nil:
		return "is transient: remove <transient/>, or detach it"
	case d.Encryption != nil || d.Source.Encryption != nil:
		return "is encrypted by qemu, and its copy would not be: encrypt it inside the guest instead"
	}
	return ""
}

// mismatch says how next, a disk in the definition for the next start, differs from live, the disk that the guest has
// now. It returns "" if they agree.
func mismatch(live, next disk) string {
	switch now, then := guest.DiskLocation(live.Source), guest.DiskLocation(next.Source); {
	case next.Target == nil:
		return "is not in the definition: add it there with `virsh attach-disk --config`, or detach it"
	case now != then:
		return fmt.Sprintf("is %s now, but %s at the next start: correct the definition, or shut the guest down", now, then)
	}
	return ""
}

// leftOut returns warnings about storage that a domain uses and that is not protected: media in its CD and floppy
// drives, and folders and devices of its host. inside reports whether a drive's medium is in the guest's directory, and
// so needs no warning.
func leftOut(d *libvirtxml.Domain, inside func(disk) bool) (notes []string) {
	for _, k := range d.Devices.Disks {
		if removable(k) && guest.DiskLocation(k.Source) != "" && !inside(k) {
			notes = append(notes, fmt.Sprintf("the medium in %s, %s, is not copied: at another host that drive is empty",
				k.Target.Dev, guest.DiskLocation(k.Source)))
		}
	}
	if len(d.Devices.Filesystems)+len(d.Devices.Hostdevs) > 0 {
		notes = append(notes, "the guest uses folders or devices of this host: their data is not protected")
	}
	return notes
}

// withDisk returns a domain's XML with one disk replaced. All else stays byte for byte, because libvirtxml would drop
// what it does not know.
func withDisk(domain string, replacement disk) (string, error) {
	text, err := replacement.Marshal()
	if err != nil {
		return "", err
	}
	decoder := xml.NewDecoder(strings.NewReader(domain))
	for err == nil {
		var token xml.Token
		begin := decoder.InputOffset()
		token, err = decoder.Token()
		switch element, _ := token.(xml.StartElement); element.Name {
		case xml.Name{}: // the token is no start tag
		case xml.Name{Local: "domain"}, xml.Name{Local: "devices"}: // the disks are inside
		case xml.Name{Local: "disk"}:
			var d disk
			if err = decoder.DecodeElement(&d, &element); err == nil && d.Target.Dev == replacement.Target.Dev {
				return domain[:begin] + text + domain[decoder.InputOffset():], nil
			}
		default:
			err = decoder.Skip()
		}
	}
	return "", fmt.Errorf("find the disk %s in the definition: %w", replacement.Target.Dev, err)
}

// freeName returns the first of stem, stem-2, stem-3 and so on that is not taken, with its suffix.
func freeName(stem, suffix string, taken func(string) bool) string {
	name := stem + suffix
	for n := 2; taken(name); n++ {
		name = fmt.Sprintf("%s-%d%s", stem, n, suffix)
	}
	return name
}
