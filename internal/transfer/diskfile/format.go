package diskfile

import (
	"bytes"
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
)

// Format is the format of a disk's file, by qemu's name for it.
type Format string

// The formats.
const (
	Raw   Format = "raw"
	QCOW2 Format = "qcow2"
	VMDK  Format = "vmdk"
	VHDX  Format = "vhdx"
	VDI   Format = "vdi"
	VPC   Format = "vpc" // files that end in .vhd
	QED   Format = "qed"

	Parallels Format = "parallels" // files that end in .hds
	QCOW      Format = "qcow"      // version 1
	DMG       Format = "dmg"
	Bochs     Format = "bochs"
	Cloop     Format = "cloop"
)

// Formats lists the names of the formats.
func Formats() []string {
	return []string{
		string(Raw), string(QCOW2), string(VMDK), string(VHDX), string(VDI), string(VPC), string(QED),
		string(Parallels), string(QCOW), string(DMG), string(Bochs), string(Cloop),
	}
}

// ParseFormat parses the name of a format.
func ParseFormat(text string) (Format, error) {
	name := strings.ToLower(strings.TrimSpace(text))
	switch {
	case name == "vhd":
		return VPC, nil
	case slices.Contains(Formats(), name):
		return Format(name), nil
	}
	return "", fault.New(fault.Usage, "--format %.40q: it is one of %s", text, strings.Join(Formats(), ", "))
}

const (
	sectorBytes = 512
	// headBytes covers all headers, and the descriptor that qemu reads from the start of a vmdk file.
	headBytes = 64 << 10

	vpcMagic  = "conectix"
	vmdkMagic = "KDMV"
	dmgMagic  = "koly\x00\x00\x00\x04" // with the version; it begins the last sector
)

// header is the start of a file, or another structure in it.
type header []byte

// field returns n bytes from an offset. Beyond the end of the file they are zeroes, as they are for qemu.
func (h header) field(offset, n int) []byte {
	field := make([]byte, n)
	copy(field, h[min(offset, len(h)):])
	return field
}

func (h header) has(offset int, magic string) bool {
	return string(h.field(offset, len(magic))) == magic
}

// vmdkDescriptor matches the text that lists the files of a vmdk disk.
var vmdkDescriptor = regexp.MustCompile(`(?m)^\s*createType\s*=`)

// format returns the format that the header shows.
func (h header) format() Format {
	text, _, _ := bytes.Cut(h, []byte{0})
	switch {
	case h.has(0, "QFI\xfb\x00\x00\x00\x01"):
		return QCOW
	case h.has(0, "QFI\xfb"):
		return QCOW2
	case h.has(0, vmdkMagic), vmdkDescriptor.Match(text):
		return VMDK
	case h.has(0, "vhdxfile"):
		return VHDX
	case h.has(64, "\x7f\x10\xda\xbe"):
		return VDI
	case h.has(0, vpcMagic):
		return VPC
	case h.has(0, "QED\x00"):
		return QED
	case h.has(0, parallelsMagic), h.has(0, parallelsOldMagic):
		return Parallels
	case h.has(0, "Bochs Virtual HD Image"):
		return Bochs
	case h.has(0, "#!/bin/sh\n#V2.0 Format\n"):
		return Cloop
	}
	return Raw
}

// otherFile returns a phrase for the kind of other file to which this header of a disk file in format f refers, such as
// "a backing file", or "" if it refers to none. The formats vhdx and vdi need no check, because qemu refuses such a
// file if it has a parent, without opening the parent.
func (h header) otherFile(f Format) string {
	const qcow2BackingFile, qedFeatures, vmdkCapacity = 8, 16, 12 // offsets in the headers
	const qedBackingFile = 1 << 0                                 // among the features
	switch {
	case (f == QCOW2 || f == QCOW) && h.be64(qcow2BackingFile) != 0, f == QED && h.le64(qedFeatures)&qedBackingFile != 0:
		return "a backing file"
	case f == QCOW2 && h.hasQCOW2Feature(qcow2DataFile):
		return "an external data file"
	case f == VMDK && (!h.has(0, vmdkMagic) || h.le64(vmdkCapacity) == 0): // at capacity 0, qemu follows the descriptor
		return "other files as its extents"
	case f == VMDK && bytes.Contains(h.field(sectorBytes, 20*sectorBytes), []byte("parentFileNameHint")):
		return "a parent file"
	}
	return ""
}

// unreadable returns the reason why qemu-img cannot read a disk file with this header in format f, or would read it
// wrongly. It returns "" if the header shows no such problem.
func (h header) unreadable(f Format) string {
	const qcow2Encryption, qcowEncryption, vpcDiskType = 32, 36, 60 // offsets in the headers
	const vpcDifferencing = 4
	switch {
	case f == QCOW2 && h.be32(qcow2Encryption) != 0, f == QCOW && h.be32(qcowEncryption) != 0:
		return "is encrypted: convert it with qemu-img and its secret first"
	case f == VPC && h.has(0, vpcMagic) && h.be32(vpcDiskType) == vpcDifferencing:
		return "holds only the differences to a parent, which qemu-img would take for zeroes: merge the two first"
	}
	return ""
}
