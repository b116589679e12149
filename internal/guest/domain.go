package guest

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"html"
	"path"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/device"
	"tidemark/internal/guest/record"
)

// Namespace is that of a [Label] in a domain's <metadata>.
const Namespace = "urn:tidemark:guest:1"

// labelPath is where [editTags] finds the label.
const labelPath = "domain metadata {" + Namespace + "}guest"

// Label marks a domain as protected.
type Label struct {
	Directory string `xml:"directory,attr"`
	Gateway   string `xml:"gateway,attr"` // the NBD socket at the domain's host
	UUID      string `xml:"uuid,attr"`    // the domain's; virt-clone copies the label to a domain with another
	Drill     bool   `xml:"drill,attr"`
	// Backup is set if Gateway is the socket of `backup serve`. It follows the @ in the names of the exports.
	Backup string `xml:"backup,attr"`
	// Policies lists the error policies that Tidemark has set; see policy.go.
	Policies string `xml:"policies,attr"`
	// Skipped has the source of each disk that is left out on purpose, and Settings has what each disk's <driver> had
	// before it moved in. Both are [notes].
	Skipped  string `xml:"skipped,attr"`
	Settings string `xml:"settings,attr"`
	// Run changes when [Start] moves the guest to another host, and after a loss. A migration keeps it; see migration.go.
	Run string `xml:"run,attr"`
}

// export returns the name of an image at the label's socket.
func (l Label) export(dir events.DirectoryName, image string) string {
	return strings.TrimSuffix(dir.Join(image)+"@"+l.Backup, "@")
}

func (l Label) attributes() string {
	text := fmt.Sprintf(`directory="%s" gateway="%s" uuid="%s" drill="%t"`,
		html.EscapeString(l.Directory), html.EscapeString(l.Gateway), html.EscapeString(l.UUID), l.Drill)
	text = withAttribute(text, "backup", l.Backup)
	text = withAttribute(text, "skipped", l.Skipped)
	text = withAttribute(text, "settings", l.Settings)
	text = withAttribute(text, "run", l.Run)
	return text + ` policies="` + html.EscapeString(cmp.Or(l.Policies, noPolicies)) + `"`
}

// XML returns the element for a domain's <metadata>.
func (l Label) XML() string {
	return fmt.Sprintf(`<tidemark:guest xmlns:tidemark="%s" %s/>`, Namespace, l.attributes())
}

// LabelOf returns the label in a domain's XML, if the domain is protected at a site.
func LabelOf(text string) (_ Label, protected bool) {
	d, err := parseDomain(text)
	return d.label(), err == nil && d.protected() && d.label().Backup == ""
}

// domain is what this package needs of a domain's XML. That comes from the host's libvirt, and is trusted.
type domain struct {
	ID           int     `xml:"id,attr"` // only of a running domain
	Name         string  `xml:"name"`
	UUID         string  `xml:"uuid"`
	GenerationID *string `xml:"genid"`
	Metadata     struct {
		Label    Label     `xml:"urn:tidemark:guest:1 guest"`
		Excluded *struct{} `xml:"urn:tidemark:excluded:1 excluded"`
		// Move is the intent of package move.
		Move struct {
			Stage string `xml:"stage,attr"`
		} `xml:"urn:tidemark:move:1 move"`
	} `xml:"metadata"`
	OS struct {
		Firmware string `xml:"firmware,attr"`
		Loader   struct {
			Type string `xml:"type,attr"`
		} `xml:"loader"`
		NVRAM struct {
			Path   string `xml:",chardata"`
			Source source `xml:"source"`
		} `xml:"nvram"`
	} `xml:"os"`
	TPMs []struct {
		Type    string `xml:"type,attr"`
		Version string `xml:"version,attr"`
	} `xml:"devices>tpm>backend"`
	Disks []domainDisk `xml:"devices>disk"`
	MACs  []struct {
		Address string `xml:"address,attr"`
	} `xml:"devices>interface>mac"`

	text     string
	verbatim bool     // the guest's record has text as it is
	unmarked []string // the traits of the guest's old XML that still need their markers; see [oldPrefix]
}

// UnmarshalXML decodes a domain. It normalises a label that release 0.4.0 has stored, which alone lacks Policies.
func (d *domain) UnmarshalXML(from *xml.Decoder, start xml.StartElement) error {
	type fields domain
	if err := from.DecodeElement((*fields)(d), &start); err != nil || d.Metadata.Label.Policies != "" {
		return err
	}
	var own []string
	for _, k := range d.ownDisks() {
		if k.Driver.ErrorPolicy == policyReport { // the only policy that it gave
			own = append(own, k.policy())
		}
	}
	d.Metadata.Label.Policies = cmp.Or(strings.Join(own, " "), noPolicies)
	d.verbatim = true // an upgrade alone changes no record
	// The guest's old disks have no markers, and are not known. The MAC addresses take their place.
	for _, mac := range d.MACs {
		d.unmarked = append(d.unmarked, mac.Address)
	}
	return nil
}

type domainDisk struct {
	Device  string     `xml:"device,attr"`
	Driver  diskDriver `xml:"driver"`
	Address address    `xml:"address"`
	Source  source     `xml:"source"`
	Backing *backing   `xml:"backingStore"`
	Target  struct {
		Dev string `xml:"dev,attr"`
		Bus string `xml:"bus,attr"`
	} `xml:"target"`
	Alias struct {
		Name string `xml:"name,attr"`
	} `xml:"alias"`
}

// backing is a link of an overlay's backing chain.
type backing struct {
	Source source   `xml:"source"`
	Next   *backing `xml:"backingStore"`
}

func (k domainDisk) removable() bool { return k.Device == "cdrom" || k.Device == "floppy" }

// address is that of a PCI device.
type address struct {
	Type     string `xml:"type,attr"`
	Bus      string `xml:"bus,attr"`
	Slot     string `xml:"slot,attr"`
	Function string `xml:"function,attr"`
}

type source struct {
	Index    string  `xml:"index,attr"` // only in a running domain
	File     string  `xml:"file,attr"`
	Dev      string  `xml:"dev,attr"`
	Dir      string  `xml:"dir,attr"`
	Path     string  `xml:"path,attr"`
	Pool     string  `xml:"pool,attr"`
	Volume   string  `xml:"volume,attr"`
	Address  address `xml:"address"`
	Protocol string  `xml:"protocol,attr"`
	Name     string  `xml:"name,attr"`
	Host     struct {
		Socket string `xml:"socket,attr"`
	} `xml:"host"`
	Reconnect struct {
		Delay int `xml:"delay,attr"`
	} `xml:"reconnect"`
}

// location names a source in the same way whether its domain runs or not.
func (s source) location() string {
	switch {
	case s.Volume != "":
		return "volume " + s.Pool + "/" + s.Volume
	case s.Protocol != "":
		return s.Protocol + ":" + s.Name
	case s.Address.Bus != "":
		return "NVMe " + s.Address.Bus + ":" + s.Address.Slot + "." + s.Address.Function
	}
	file, _, _ := strings.Cut(s.File, ".TRANSIENT") // libvirt's overlay for a transient disk
	return cmp.Or(file, s.Dev, s.Dir, s.Path)
}

func parseDomain(text string) (domain, error) {
	d := domain{text: text}
	if err := xml.Unmarshal([]byte(text), &d); err != nil {
		return domain{}, fmt.Errorf("read the domain's XML: %w", err)
	}
	return d, nil
}

// label returns Tidemark's label from the domain's metadata, without the fields that describe single disks or a run. Two
// results are therefore equal if they lead to the same directory in the same way.
func (d domain) label() Label {
	l := d.Metadata.Label
	l.Policies = ""
	l.Skipped = ""
	l.Settings = ""
	l.Run = ""
	return l
}

// protected reports whether the domain has a label of its own, and not one that was copied from another domain.
func (d domain) protected() bool { return d.label().Directory != "" && d.label().UUID == d.UUID }

// sharesDisks reports whether the domain is a copy of a protected domain, as from virt-clone, and still uses the images
// of the original.
func (d domain) sharesDisks() bool {
	return !d.protected() && slices.ContainsFunc(d.disks(d.label()), hasImage)
}

// disks lists the domain's disks. A disk that is an image in l's directory has that image's name, and any other disk
// has an empty Image. Two kinds of those other disks are left out: CDs and floppies, which have none of the guest's
// data, and disks that the operator has excluded from protection.
func (d domain) disks(l Label) (all []record.Disk) {
	for _, disk := range d.Disks {
		image := disk.Source.imageIn(l)
		leftOut := image == "" && (disk.removable() || d.skips(disk))
		if !leftOut {
			all = append(all, record.Disk{Target: disk.Target.Dev, Image: image})
		}
	}
	return all
}

// export parses a disk's source as the name of a Tidemark image, from an NBD export or from the path of a mapped
// device. found is false for any other source, and for a snapshot. It does not check that the NBD server is a gateway.
func (s source) export() (_ events.ImageName, found bool) {
	text, found := strings.CutPrefix(s.Dev, device.LinksDefault+"/")
	if s.Protocol == "nbd" {
		text = s.Name
		found = true
	}
	name, err := events.ParseImage(text)
	return name, found && err == nil && name.Snapshot == ""
}

// imageIn returns the name of the image in the label's directory that the source is, or "" if it is anything else.
func (s source) imageIn(l Label) string {
	if l.Backup != "" {
		s.Name = strings.TrimSuffix(s.Name, "@"+l.Backup)
	}
	name, found := s.export()
	inDirectory := found && name.DirectoryName.String() == l.Directory
	atOtherSocket := s.Protocol == "nbd" && s.Host.Socket != l.Gateway
	if !inDirectory || atOtherSocket {
		return ""
	}
	return name.Image
}

// nvramFile returns the file of the guest's UEFI variables, or "" if the guest has no UEFI. If libvirt chooses the
// firmware, it may put the file's name into the XML only after the hook has run. So without a name, the result is
// libvirt's default path.
func (d domain) nvramFile() string {
	if d.OS.Firmware != "efi" && d.OS.Loader.Type != "pflash" {
		return ""
	}
	return cmp.Or(d.OS.NVRAM.Source.File, strings.TrimSpace(d.OS.NVRAM.Path), nvramStem(d.Name)+"fd")
}

// tpmFile returns the file in which swtpm keeps its permanent state, or "".
func (d domain) tpmFile() string {
	for _, tpm := range d.TPMs {
		switch {
		case tpm.Type != "emulator":
		case tpm.Version == "1.2":
			return path.Join(tpmFolder, d.UUID, tpm1File)
		default:
			return path.Join(tpmFolder, d.UUID, tpm2File)
		}
	}
	return ""
}
