package diskfile

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
)

// tableReadEntries is how many entries of a table are read at a time.
const tableReadEntries = 4096

// lengthCheck follows the tables of a file, and finds out whether the file holds all that they point to. It keeps its
// first error, after which it reads only zeroes and empty tables. Values that make no sense are for qemu-img to refuse.
type lengthCheck struct {
	source      *Source
	interrupted func() error
	err         error
	tableBytes  uint64 // read so far
}

func newLengthCheck(ctx context.Context, s *Source) *lengthCheck {
	return &lengthCheck{source: s, interrupted: ctx.Err}
}

// need records an error, which says that the disk file is truncated, unless the file has n bytes at offset off. what
// names those bytes in the message. An earlier error is kept.
func (l *lengthCheck) need(what string, off, n uint64) {
	end := off + min(n, math.MaxUint64-off) // without an overflow
	if l.err == nil && n > 0 && end > l.source.size {
		l.err = fault.New(fault.Corrupt, "%s is damaged or incomplete: it has %d bytes, but needs at least %d for its %s; copy it again",
			l.source, l.source.size, end, what)
	}
}

// read returns the n bytes at offset off of the disk file. If the file is too short or cannot be read, read records the
// error in l.err and returns nil, as it does after any earlier error. what names the bytes in the message. The caller
// must bound n, because read allocates that much.
func (l *lengthCheck) read(what string, off, n uint64) header {
	l.need(what, off, n)
	if l.err != nil {
		return nil
	}
	if l.err = l.interrupted(); l.err != nil {
		return nil
	}
	p := make(header, n)
	if _, err := l.source.file.ReadAt(p, int64(off)); err != nil {
		if errors.Is(err, io.EOF) {
			err = errors.New("it has become shorter")
		}
		l.err = fmt.Errorf("read %s: %w", l.source, fileio.WithoutPath(err))
		return nil
	}
	return p
}

// table yields the index and the bytes of each entry of a table in the disk file. The table begins at offset off, and
// has the given number of entries, of width bytes each. If the file is too short for the table, the iteration ends with
// an error in l.err.
func (l *lengthCheck) table(off, entries, width uint64) iter.Seq2[uint64, header] {
	return func(yield func(uint64, header) bool) {
		for i := uint64(0); i < entries && l.err == nil; {
			count := min(entries-i, tableReadEntries)
			batch := l.read("tables", off+i*width, count*width)
			l.tableBytes += count * width
			if l.err == nil && l.tableBytes > l.source.size { // otherwise a small file could be read over and over
				l.err = fault.New(fault.Corrupt, "%s is damaged: its tables overlap", l.source)
			}
			for entry := range slices.Chunk(batch, int(width)) {
				if l.err != nil || !yield(i, entry) {
					return
				}
				i++
			}
		}
	}
}

func (h header) be32(offset int) uint64 { return uint64(binary.BigEndian.Uint32(h.field(offset, 4))) }
func (h header) be64(offset int) uint64 { return binary.BigEndian.Uint64(h.field(offset, 8)) }
func (h header) le32(offset int) uint64 { return h.le64(offset) & math.MaxUint32 }
func (h header) le64(offset int) uint64 { return binary.LittleEndian.Uint64(h.field(offset, 8)) }

// division is a disk of size bytes in pieces of unit bytes, which the formats call blocks, clusters or grains.
type division struct{ size, unit uint64 }

func (d division) pieces() uint64 {
	if d.size == 0 || d.unit == 0 {
		return 0
	}
	return (d.size-1)/d.unit + 1
}

// bytesOf returns how much of a piece belongs to the disk. A file need not hold the rest.
func (d division) bytesOf(piece uint64) uint64 { return min(d.unit, d.size-min(d.size, piece*d.unit)) }

// tables returns how many tables are needed to map all pieces of the disk, if each table has the given number of
// entries.
func (d division) tables(entries uint64) uint64 {
	return division{size: d.pieces(), unit: entries}.pieces()
}

// vdi checks that a vdi file has all the blocks that its header counts as allocated.
func (l *lengthCheck) vdi() {
	const dataOffset, blockSize, blocksAllocated = 0x158, 0x178, 0x184
	h := l.read("header", 0, sectorBytes)
	l.need("data", 0, h.le32(dataOffset)+h.le32(blocksAllocated)*h.le32(blockSize))
}

// vpc checks that a vpc (.vhd) file is not truncated. A disk of fixed size must have all its data and its footer, and a
// dynamic disk must have each block that its table marks as allocated. A failure is recorded in l.err.
func (l *lengthCheck) vpc() {
	const (
		headerOffset, currentSize, diskType = 16, 48, 60 // in the footer
		tableOffset, blockSize              = 16, 32     // in the header of a dynamic disk
		fixed, unallocated                  = 2, math.MaxUint32
	)
	footer := l.read("header", 0, sectorBytes) // a dynamic disk begins with a copy of its footer
	if !footer.has(0, vpcMagic) {
		footer = l.read("footer", l.source.size-sectorBytes, sectorBytes)
	}
	switch {
	case !footer.has(0, vpcMagic):
		l.need("footer", l.source.size, 1) // a byte beyond the end is always missing, so this reports the lost footer
	case footer.be32(diskType) == fixed:
		l.need("data and footer", footer.be64(currentSize), sectorBytes)
	default:
		h := l.read("header", footer.be64(headerOffset), 2*sectorBytes)
		disk := division{size: footer.be64(currentSize), unit: h.be32(blockSize)}
		// A bitmap with a bit for each sector precedes the data of a block.
		bitmapSectors := division{size: disk.unit / sectorBytes, unit: 8 * sectorBytes}.pieces()
		for i, entry := range l.table(h.be64(tableOffset), disk.pieces(), 4) {
			if sector := entry.be32(0); sector != unallocated {
				l.need("data", (sector+bitmapSectors)*sectorBytes, disk.bytesOf(i))
			}
		}
	}
}

// vhdx checks that a vhdx file is not truncated: it must contain each block that its block table marks as present. A
// failure is recorded in l.err.
func (l *lengthCheck) vhdx() {
	const (
		regionTable = 192 << 10
		// The first four bytes of their GUIDs tell these regions and metadata items apart.
		blockTable, metadata, fileParameters, diskSize = 0x2dc27766, 0x8b7ca206, 0xcaa16737, 0x2fa54224
		stateMask, present, flagsMask                  = 7, 6, 1<<20 - 1
		bytesPerBitmap                                 = sectorBytes << 23 // qemu-img reads no other size of sector
	)

	// The region table says where the block table and the metadata are.
	var tableAt, metadataAt uint64
	regions := l.read("header", regionTable, 16).le32(8)
	for _, region := range l.table(regionTable+16, regions, 32) {
		switch region.le32(0) {
		case blockTable:
			tableAt = region.le64(16)
		case metadata:
			metadataAt = region.le64(16)
		}
	}

	// The metadata have the sizes of the disk and of its blocks.
	var disk division
	items := l.read("metadata", metadataAt, 32).le32(8) >> 16
	for _, item := range l.table(metadataAt+32, items, 32) {
		switch item.le32(0) {
		case fileParameters:
			disk.unit = l.read("metadata", metadataAt+item.le32(16), 8).le32(0)
		case diskSize:
			disk.size = l.read("metadata", metadataAt+item.le32(16), 8).le64(0)
		}
	}
	if disk.pieces() == 0 {
		return
	}

	// The blocks form groups, and run is the number of blocks in a group. After the entries of each group, the block table
	// has one extra entry, for the group's sector bitmap.
	run := bytesPerBitmap / disk.unit
	bitmaps := disk.tables(run) - 1 // the number of extra entries that lie between entries of blocks
	for i, entry := range l.table(tableAt, disk.pieces()+bitmaps, 8) {
		e := entry.le64(0)
		isBitmap := i%(run+1) == run
		if e&stateMask == present && !isBitmap {
			block := i - i/(run+1)
			l.need("data", e&^flagsMask, disk.bytesOf(block))
		}
	}
}

// qed checks that a qed file is not truncated: it must contain each cluster to which its two levels of tables point. A
// failure is recorded in l.err.
func (l *lengthCheck) qed() {
	const clusterSize, tableClusters, l1Offset, diskSize = 4, 8, 40, 48 // offsets in the header
	const zeroCluster = 1                                               // in place of an offset
	h := l.read("header", 0, 64)
	disk := division{size: h.le64(diskSize), unit: h.le32(clusterSize)}
	entries := h.le32(tableClusters) * disk.unit / 8
	for i, l1 := range l.table(h.le64(l1Offset), disk.tables(entries), 8) {
		if l1.le64(0) == 0 {
			continue
		}
		for _, l2 := range l.table(l1.le64(0), min(entries, disk.pieces()-i*entries), 8) {
			if at := l2.le64(0); at > zeroCluster {
				// The whole cluster is needed, because qemu ignores an incomplete cluster at the end of the file.
				l.need("data", at, disk.unit)
			}
		}
	}
}

// qcow checks that a qcow file of version 1 has each cluster to which its two levels of tables point. A failure is
// recorded in l.err.
func (l *lengthCheck) qcow() {
	const diskSize, clusterShift, tableShift, l1Offset = 24, 32, 33, 40 // offsets in the header
	const compressed, shiftMax = 1 << 63, 16
	h := l.read("header", 0, 48)
	clusterBits, tableBits := h.field(clusterShift, 1)[0], h.field(tableShift, 1)[0]
	if clusterBits > shiftMax || tableBits > shiftMax {
		return
	}
	disk := division{size: h.be64(diskSize), unit: 1 << clusterBits}
	entries := uint64(1) << tableBits
	for i, l1 := range l.table(h.be64(l1Offset), disk.tables(entries), 8) {
		if l1.be64(0) == 0 {
			continue
		}
		for j, l2 := range l.table(l1.be64(0), entries, 8) {
			switch entry := l2.be64(0); {
			case entry&compressed != 0: // the length stands between the flag and the offset
				offsetBits := 63 - clusterBits
				l.need("data", entry&(1<<offsetBits-1), entry&^compressed>>offsetBits)
			case entry != 0:
				l.need("data", entry, disk.bytesOf(i*entries+j))
			}
		}
	}
}

// bochs checks that a growing Bochs file has each extent that its catalog lists. A failure is recorded in l.err.
func (l *lengthCheck) bochs() {
	const headerSize, catalogEntries, bitmapSize, extentSize = 68, 72, 76, 80 // offsets in the header
	const unallocated = math.MaxUint32
	h := l.read("header", 0, sectorBytes)
	data := h.le32(headerSize) + 4*h.le32(catalogEntries)
	stride := division{size: h.le32(bitmapSize), unit: sectorBytes}.pieces()*sectorBytes + h.le32(extentSize)
	for _, entry := range l.table(h.le32(headerSize), h.le32(catalogEntries), 4) {
		if n := entry.le32(0); n != unallocated {
			l.need("data", data+n*stride, stride)
		}
	}
}

// cloop checks that a cloop file reaches the end of its last block. A failure is recorded in l.err.
func (l *lengthCheck) cloop() {
	const blocks, offsets = 132, 136 // the offsets of the blocks are followed by that of their end
	h := l.read("header", 0, offsets)
	l.need("data", 0, l.read("tables", offsets+8*h.be32(blocks), 8).be64(0))
}

// partitionedBytes returns the least size of a raw disk according to its GPT or MBR, or zero if it has neither.
func (h header) partitionedBytes() (size uint64) {
	const backupHeader = 32                 // where a GPT's header has the sector of its backup, which is the disk's last
	const partitions = 446                  // where an MBR has its four entries
	const bootable, protective = 0x80, 0xee // an entry's only flag, and the kind of entry that announces a GPT
	if !h.has(sectorBytes-2, "\x55\xaa") {
		return 0
	}
	for entry := range slices.Chunk(header(h.field(partitions, 64)), 16) {
		flags, kind := entry[0], entry[4]
		switch {
		case flags&^bootable != 0: // the boot sector of a file system
			return 0
		case kind == protective && h.has(sectorBytes, "EFI PART"):
			return (h.le64(sectorBytes+backupHeader) + 1) * sectorBytes
		case kind != 0 && kind != protective:
			firstSector, sectors := entry.le32(8), entry.le32(12)
			size = max(size, (firstSector+sectors)*sectorBytes)
		}
	}
	return size
}
