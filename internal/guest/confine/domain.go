package confine

import (
	"encoding/xml"
	"regexp"
	"slices"
)

// domain is what a server needs to know about a running domain.
type domain struct {
	Name string `json:"name"`
	UUID string `json:"uuid"`
	// Directory is that of a protected guest, at the socket Gateway. Backup is set if that socket serves backups.
	Directory string `json:"directory,omitempty"`
	Gateway   string `json:"gateway,omitempty"`
	Backup    string `json:"backup,omitempty"`
	Disks     []disk `json:"disks,omitempty"`
	// Process is zero until libvirt has started qemu.
	Process process `json:"process,omitzero"`
	// Modified is the time of the status file that all this is from, in nanoseconds.
	Modified int64 `json:"modified,omitempty"`

	fromPidFile bool // qemu may have written Process.ID
}

// noted reports whether more than the domain's name and process are known.
func (d domain) noted() bool { return d.UUID != "" }

// after returns the domain with the rights that it keeps from an earlier description of the same run. An external snapshot
// makes a disk a backing image, which qemu must be able to write again for a commit, also after it has reconnected.
func (d domain) after(earlier domain) domain {
	d.Disks = slices.Clone(d.Disks)
	for i, k := range d.Disks {
		k.ReadOnly = false
		if d.UUID == earlier.UUID && slices.Contains(earlier.Disks, k) {
			d.Disks[i] = k
		}
	}
	return d
}

// disk is an NBD export in a domain's definition.
type disk struct {
	Export   string `json:"export"`
	Socket   string `json:"socket,omitempty"` // without it and TCP, the server is not known
	TCP      bool   `json:"tcp,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty"`
}

// domainXML comes from the host's libvirt, and is trusted.
type domainXML struct {
	Name     string `xml:"name"`
	UUID     string `xml:"uuid"`
	Metadata struct {
		Label struct { // see guest.Label
			Directory string `xml:"directory,attr"`
			Gateway   string `xml:"gateway,attr"`
			UUID      string `xml:"uuid,attr"`
			Backup    string `xml:"backup,attr"`
		} `xml:"urn:tidemark:guest:1 guest"`
	} `xml:"metadata"`
	NVRAM     *storageXML  `xml:"os>nvram"`
	Disks     []storageXML `xml:"devices>disk"`
	Arguments []struct {
		Value string `xml:"value,attr"`
	} `xml:"commandline>arg"`
}

// storageXML is an element with a source, such as a disk or a link of its backing chain.
type storageXML struct {
	Source struct {
		Protocol string `xml:"protocol,attr"`
		Name     string `xml:"name,attr"`
		Host     struct {
			Socket string `xml:"socket,attr"`
		} `xml:"host"`
		Data *storageXML `xml:"dataStore"`
	} `xml:"source"`
	ReadOnly *struct{}   `xml:"readonly"`
	Backing  *storageXML `xml:"backingStore"`
	Mirror   *storageXML `xml:"mirror"`
}

// disks returns the NBD exports that qemu opens for the element, which may be nil.
func (s *storageXML) disks(readOnly bool) (all []disk) {
	if s == nil {
		return nil
	}
	readOnly = readOnly || s.ReadOnly != nil
	if source := s.Source; source.Protocol == "nbd" {
		all = append(all, disk{Export: source.Name, Socket: source.Host.Socket, TCP: source.Host.Socket == "", ReadOnly: readOnly})
	}
	return slices.Concat(all, s.Source.Data.disks(readOnly), s.Backing.disks(true), s.Mirror.disks(false))
}

// exportArgument finds the export in an argument that a definition passes to qemu: as an option, in JSON, or in a URI.
var exportArgument = regexp.MustCompile(`(?:\bexport(?:name)?=|"export"\s*:\s*"|\bnbds?(?:\+\w+)?://[^/]*/)([^,"?]+)`)

func (x domainXML) domain() domain {
	d := domain{Name: x.Name, UUID: x.UUID, Disks: x.NVRAM.disks(false)}
	if label := x.Metadata.Label; label.UUID == x.UUID { // virt-clone copies the label to a domain with another UUID
		d.Directory = label.Directory
		d.Gateway = label.Gateway
		d.Backup = label.Backup
	}
	for _, element := range x.Disks {
		d.Disks = append(d.Disks, element.disks(false)...)
	}
	for _, argument := range x.Arguments {
		for _, match := range exportArgument.FindAllStringSubmatch(argument.Value, -1) {
			d.Disks = append(d.Disks, disk{Export: match[1]})
		}
	}
	return d
}

func parseDefinition(text string) (domain, error) {
	var x domainXML
	err := xml.Unmarshal([]byte(text), &x)
	return x.domain(), err
}

// parseStatus reads the file that libvirt keeps about a running domain.
func parseStatus(text []byte) (domain, error) {
	var status struct {
		Process int       `xml:"pid,attr"`
		Domain  domainXML `xml:"domain"`
	}
	err := xml.Unmarshal(text, &status)
	d := status.Domain.domain()
	d.Process.ID = max(status.Process, 0)
	return d, err
}
