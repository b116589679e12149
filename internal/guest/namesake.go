package guest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/xml"
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/hints"
)

// oldPrefix begins the markers by which the hook knows a guest's old XML under a new UUID. Each stands for the domain's
// name together with a trait: the location of an old disk, or a MAC address if that location is not known. A
// further marker has a MAC address in place of the name, which a renamed domain keeps. Name and address are plain, so
// that the hook's script calls the program for no other unlabelled domain.
const oldPrefix = "old-"

func oldSuffix(domain, trait string) string {
	return fmt.Sprintf("-%.6x@%s", sha256.Sum256([]byte(trait)), domain)
}

func oldMarker(uuid, domain, trait string) string {
	return path.Join(permitFolder, oldPrefix+uuid+oldSuffix(domain, trait))
}

// DiskLocation says where a source's data is. It is empty for no source, and for one that qemu does not copy.
func DiskLocation(s *libvirtxml.DomainDiskSource) string {
	switch {
	case s == nil:
	case s.File != nil:
		return s.File.File
	case s.Block != nil:
		return s.Block.Dev
	case s.Volume != nil:
		return "volume " + s.Volume.Pool + "/" + s.Volume.Volume
	case s.Network != nil:
		address := func(h libvirtxml.DomainDiskSourceHost) string { return cmp.Or(h.Socket, h.Name+":"+h.Port) }
		hosts := lists.Map(s.Network.Hosts, address)
		return fmt.Sprintf("%s (%s at %s)", s.Network.Name, s.Network.Protocol, strings.Join(hosts, ","))
	}
	return ""
}

// MarkOldDisk notes at the host that a guest no longer uses the disk at a location, such as a file. The hook can then
// refuse the guest's old XML, even if it is defined again under a new UUID.
func (h Host) MarkOldDisk(ctx context.Context, d *hypervisor.Domain, location string) error {
	defined, err := describe(ctx, d, hypervisor.Inactive)
	for _, mac := range defined.MACs {
		err = errors.Join(err, h.Conn.Files().Touch(ctx, oldMarker(d.UUID(), mac.Address, location)))
	}
	return errors.Join(err, h.Conn.Files().Touch(ctx, oldMarker(d.UUID(), d.Name(), location)))
}

// checkNamesake fails if an unprotected domain is a protected guest's old XML, defined again under a new UUID. That
// domain would run on outdated disks. Marker files reveal it; see [oldPrefix].
func (root localFiles) checkNamesake(ctx context.Context, d domain) error {
	// The error is ignored, because a failure of Tidemark must not keep an unprotected domain from starting.
	names, _ := root.List(ctx, permitFolder)
	var markers []string
	match := func(key, trait, file string) { // a marker that is older than file, if that is given, does not count
		for _, name := range names {
			marker := path.Join(permitFolder, name)
			hasTrait := strings.HasSuffix(name, oldSuffix(key, trait))
			ofOtherGuest := !strings.HasPrefix(name, oldPrefix+d.UUID)
			if hasTrait && ofOtherGuest && !root.writtenAfter(file, marker) {
				markers = append(markers, marker)
			}
		}
	}
	var devices struct {
		Disks []libvirtxml.DomainDisk `xml:"devices>disk"`
	}
	_ = xml.Unmarshal([]byte(d.text), &devices) // as above
	for _, k := range devices.Disks {
		location := DiskLocation(k.Source)
		match(d.Name, location, location)
		// With the guest's MAC address too, it is no new guest, even if the disk was written since.
		for _, mac := range d.MACs {
			match(mac.Address, location, "")
		}
	}
	for _, mac := range d.MACs {
		match(d.Name, mac.Address, "")
	}
	if len(markers) == 0 {
		return nil
	}

	remove := prose.Words(append([]string{"rm"}, markers...)...)
	return fault.New(fault.Busy, "%s is protected by Tidemark, but was defined again with a new UUID, and may now have old disks that lack all that it has written since. "+
		"`%s` names its directory. After `%s`, `guest start POOL/DIR` puts it back on its disks. To start it as it is, on purpose: %s",
		d.Name, hints.Command("guest", "list"), prose.Words("virsh", "undefine", "--nvram", d.Name), remove)
}

// writtenAfter reports whether file is a regular file that was modified after the file marker. The marker was made when
// a protected guest left a disk at that path. So a file that is newer counts as the disk of a new guest.
func (root localFiles) writtenAfter(file, marker string) bool {
	disk, errDisk := os.Stat(root.path(file))
	marked, errMarker := os.Stat(root.path(marker))
	if errDisk != nil || errMarker != nil {
		return false
	}
	return disk.Mode().IsRegular() && disk.ModTime().After(marked.ModTime())
}
