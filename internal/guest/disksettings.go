package guest

import (
	"cmp"
	"strconv"
	"strings"

	"libvirt.org/go/libvirtxml"
)

// diskDriver is a disk's <driver>. An image needs other settings than a file, so the label notes the disk's own.
type diskDriver libvirtxml.DomainDiskDriver

// note returns those of the disk's driver settings that change when the disk moves onto a Tidemark image, so that they
// can be restored later. The format is NAME:VALUE, with commas between the settings.
func (d diskDriver) note() string {
	var cacheBytes string
	if d.MetadataCache != nil && d.MetadataCache.MaxSize != nil { // libvirt always writes bytes
		cacheBytes = strconv.Itoa(d.MetadataCache.MaxSize.Value)
	}
	var set []string
	for _, s := range [][2]string{
		{"cache", d.Cache},
		{"io", d.IO},
		{"discard", d.Discard},
		{"copy_on_read", d.CopyOnRead},
		{"discard_no_unref", d.DiscardNoUnref},
		{"metadata_cache", cacheBytes},
	} {
		if s[1] != "" {
			set = append(set, s[0]+":"+s[1])
		}
	}
	return strings.Join(set, ",")
}

// restore returns the driver with the settings that the disk had before it moved onto a Tidemark image. note lists
// those settings as NAME:VALUE, with commas between them. A setting that no longer has Tidemark's value was changed by
// the user, and stays.
func (d diskDriver) restore(note string) diskDriver {
	own := map[string]string{}
	for setting := range strings.SplitSeq(note, ",") {
		name, value, _ := strings.Cut(setting, ":")
		own[name] = value
	}
	if d.Cache == "none" && d.IO == "" { // they go together, because io='native' works only with some modes of the cache
		d.Cache, d.IO = own["cache"], own["io"]
	}
	if d.Discard == "unmap" && own["discard"] == "" {
		d.Discard = ""
	}
	d.CopyOnRead = cmp.Or(d.CopyOnRead, own["copy_on_read"])
	d.DiscardNoUnref = cmp.Or(d.DiscardNoUnref, own["discard_no_unref"])
	if size, err := strconv.Atoi(own["metadata_cache"]); err == nil {
		d.MetadataCache = &libvirtxml.DomainDiskMetadataCache{MaxSize: &libvirtxml.DomainDiskMetadataCacheSize{Unit: "bytes", Value: size}}
	}
	return d
}

// OwnDriver returns the <driver> that a protected disk should have when it moves back to a qcow2 file: the settings
// from before Tidemark changed them. text is the domain's XML, and target names the disk. known is false if the
// domain's label has not recorded those settings. In that case, only Tidemark's error policy is removed.
func OwnDriver(text, target string) (_ libvirtxml.DomainDiskDriver, known bool, _ error) {
	d, err := parseDomain(withPolicy(text, ""))
	k, _ := d.disk(target)
	note, known := parseNotes(d.Metadata.Label.Settings)[target]
	k.Driver.Type = "qcow2"
	if known {
		k.Driver = k.Driver.restore(note)
	}
	return libvirtxml.DomainDiskDriver(k.Driver), known, err
}

// Amended returns the XML that libvirt should use for a restore or a migration, or "" if the call's XML needs no
// change. It removes discard_no_unref from the disks on Tidemark's images. A guest that was protected while it ran
// keeps that setting in its saved or migrating state, and libvirt refuses the setting for a raw disk.
func (c HookCall) Amended() string {
	d, err := parseDomain(c.XML)
	if err != nil || (c.Operation != "restore" && c.Operation != "migrate") {
		return ""
	}
	text := d.editDisks("driver", func(k domainDisk, tag string) string {
		if k.Source.imageIn(d.label()) == "" {
			return tag
		}
		return withAttribute(tag, "discard_no_unref", "")
	})
	if text == c.XML {
		return ""
	}
	return text
}
