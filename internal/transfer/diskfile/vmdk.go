package diskfile

import (
	"bytes"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

const (
	// descriptorBytesMax is as much of a descriptor as qemu reads.
	descriptorBytesMax = 1 << 20
	// esxTableEntries is the size of a grain table in vmfsSparse and seSparse files.
	esxTableEntries = 4096

	vmfsSparseMagic = "COWD"
	seSparseMagic   = "\xbe\xba\xfe\xca\x00\x00\x00\x00"
)

var (
	// extentLine matches each line of a descriptor that stands for a part of the disk.
	extentLine = regexp.MustCompile(`(?m)^[ \t]*(RW|RDONLY|NOACCESS)\b.*`)
	// readableExtent matches those that qemu reads. It skips the others, and so moves the rest of the disk forward.
	readableExtent = regexp.MustCompile(`^\s*RW\s+(\d{1,16})\s+(FLAT|VMFS|SPARSE|VMFSSPARSE|SESPARSE)\s+"([^"]+)"\s*(\d{0,16})`)
)

// extent is a part of a vmdk disk in a file of its own.
type extent struct {
	file         string
	flat         bool
	offset, size uint64 // in bytes; only a flat extent has an offset in its file
}

// parseExtents returns the extents that a descriptor lists.
func parseExtents(descriptor string) (extents []extent, _ error) {
	for _, line := range extentLine.FindAllString(descriptor, -1) {
		m := readableExtent.FindStringSubmatch(line)
		if m == nil {
			return nil, fmt.Errorf("qemu-img would leave out the extent %.200q: it reads only complete lines with RW and a file", strings.TrimSpace(line))
		}
		sectors, _ := strconv.ParseUint(m[1], 10, 64) // the pattern has checked both
		offset, _ := strconv.ParseUint("0"+m[4], 10, 64)
		file, kind := m[3], m[2]
		extents = append(extents, extent{
			file: file, flat: kind == "FLAT" || kind == "VMFS", offset: offset * sectorBytes, size: sectors * sectorBytes,
		})
	}
	return extents, nil
}

// mayLackExtents reports whether the descriptor of a vmdk disk that is split into several files may have lost its last
// extents. The sign is that the descriptor lacks the "disk database" section, which normally follows the extents. That
// is no proof: the descriptor may have been truncated between two lines, but it may also have been written by hand.
func mayLackExtents(descriptor string) bool {
	isSplit := strings.Contains(descriptor, `"twoGbMaxExtent`)
	hasDatabase := strings.Contains(descriptor, "#DDB") || strings.Contains(descriptor, "\nddb.")
	return isSplit && !hasDatabase
}

// contentIDs ties a vmdk disk to the content that its parent had. A disk gets a new id when it is written.
type contentIDs struct {
	Own    uint32 `json:"cid"`
	Parent uint32 `json:"parent-cid"`
}

// explainChangedParent adds an explanation to the error of a failed conversion if a vmdk file in chain records a
// content ID for its parent that the parent no longer has. qemu notices such a mismatch only when it needs data from
// the parent, and then reports just EINVAL.
func explainChangedParent(chain []layer, err error) error {
	if !strings.Contains(err.Error(), "Invalid argument") {
		return err
	}
	for i, parent := range chain[1:] {
		if child := chain[i]; child.format == VMDK && child.ids.Parent != parent.ids.Own {
			return fmt.Errorf("%s was changed or replaced after %s was made from it (its CID is %08x, not %08x), so bring back the original: %w",
				parent.source, child.source, parent.ids.Own, child.ids.Parent, err)
		}
	}
	return err
}

// isOwnExtent reports whether a vmdk file contains the disk's data itself, as opposed to a descriptor that lists other
// files. A sparse header with a capacity of 0 counts as a descriptor.
func (h header) isOwnExtent() bool {
	return h.has(0, vmfsSparseMagic) || (h.has(0, vmdkMagic) && h.le64(12) != 0)
}

// descriptor returns the descriptor of a vmdk disk whose data are in other files: the text that lists those files. The
// text is either the whole file, or embedded at the sector that a sparse header names.
func (l *lengthCheck) descriptor() string {
	const descriptorSector = 28
	at := uint64(0)
	if h := l.source.head; h.has(0, vmdkMagic) {
		at = min(h.le64(descriptorSector)*sectorBytes, l.source.size)
	}
	text, _, _ := bytes.Cut(l.read("descriptor", at, min(l.source.size-at, descriptorBytesMax)), []byte{0})
	return string(text)
}

// extent checks that the file of a vmdk extent is not truncated, and records a failure in l.err.
func (l *lengthCheck) extent(e extent) {
	if e.flat {
		l.need("part of the disk", e.offset, e.size)
		return
	}
	switch h := l.read("header", 0, sectorBytes); {
	case h.has(0, vmdkMagic):
		l.hostedSparse(h)
	case h.has(0, vmfsSparseMagic):
		const capacity, grainSize, directory = 12, 16, 20 // offsets in the header
		disk := division{size: h.le32(capacity) * sectorBytes, unit: h.le32(grainSize) * sectorBytes}
		at, n := l.lastGrain(disk, h.le32(directory), esxTableEntries)
		l.need("data", at, n)
	case h.has(0, seSparseMagic):
		l.seSparse(h)
	}
}

// hostedSparse checks that a sparse vmdk extent with the header h is not truncated. The file must contain its tables,
// and the grain (vmdk's unit of allocation) with the highest offset. A failure is recorded in l.err.
func (l *lengthCheck) hostedSparse(h header) {
	// These are offsets in the header.
	const flags, capacity, grainSize, tableEntries, directory, overhead, compression = 8, 12, 20, 44, 56, 64, 77
	const hasMarkers = 1 << 17 // among the flags
	const markerBytes = 12

	if h.le64(directory) == math.MaxUint64 { // a stream-optimized file has its real header in its last sector but one
		sectors := division{size: l.source.size, unit: sectorBytes}.pieces()
		h = l.read("footer", (max(sectors, 3)-2)*sectorBytes, sectorBytes)
		if !h.has(0, vmdkMagic) {
			l.need("footer", l.source.size, 1) // a byte beyond the end is always missing, so this reports the lost footer
		}
	}
	l.need("tables", 0, h.le64(overhead)*sectorBytes)

	disk := division{size: h.le64(capacity) * sectorBytes, unit: h.le64(grainSize) * sectorBytes}
	at, n := l.lastGrain(disk, h.le64(directory), h.le32(tableEntries))
	switch {
	case n == 0, h.has(compression, "\x00"): // there is no grain, or it is not compressed
	case h.le32(flags)&hasMarkers != 0: // the grain's marker has its compressed length
		n = markerBytes + l.read("data", at, markerBytes).le32(8)
	default: // its length is not stored, but qemu verifies its checksum
		n = 1
	}
	l.need("data", at, n)
}

// lastGrain walks the grain tables of a sparse vmdk extent, and returns the file offset and the uncompressed length of
// the grain (vmdk's unit of allocation) with the highest offset. Both are 0 if no grain is allocated. directorySector
// is where the directory of the tables begins, and entries is the number of entries in each table.
func (l *lengthCheck) lastGrain(disk division, directorySector, entries uint64) (at, n uint64) {
	const zeroed = 1 // an entry with this value, instead of a sector number, stands for zeroes
	for i, table := range l.table(directorySector*sectorBytes, disk.tables(entries), 4) {
		if table.le32(0) <= zeroed {
			continue
		}
		for j, grain := range l.table(table.le32(0)*sectorBytes, min(entries, disk.pieces()-i*entries), 4) {
			if sector := grain.le32(0); sector > zeroed && sector*sectorBytes > at {
				at = sector * sectorBytes
				n = disk.bytesOf(i*entries + j)
			}
		}
	}
	return at, n
}

// seSparse checks that a vmdk extent in the seSparse format, with the header h, is not truncated: the file must contain
// each allocated grain (vmdk's unit of allocation). A failure is recorded in l.err.
func (l *lengthCheck) seSparse(h header) {
	const capacity, grainSize, directory, tables, grains = 16, 24, 128, 144, 192 // offsets in the header
	const allocated = 3                                                          // in the top four bits of a grain's entry
	disk := division{size: h.le64(capacity) * sectorBytes, unit: h.le64(grainSize) * sectorBytes}
	for i, table := range l.table(h.le64(directory)*sectorBytes, disk.tables(esxTableEntries), 8) {
		if table.le64(0) == 0 {
			continue
		}
		tableAt := h.le64(tables)*sectorBytes + table.le32(0)*esxTableEntries*8
		for j, grain := range l.table(tableAt, esxTableEntries, 8) {
			if e := grain.le64(0); e>>60 == allocated {
				// The low 12 bits of the grain's number are stored above the others.
				high := e & (1<<48 - 1)
				low := (e >> 48) & (1<<12 - 1)
				number := high<<12 | low
				l.need("data", h.le64(grains)*sectorBytes+number*disk.unit, disk.bytesOf(i*esxTableEntries+j))
			}
		}
	}
}
