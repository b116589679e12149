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
}

func newLengthCheck(ctx context.Context, s *Source) *lengthCheck {
	return &lengthCheck{source: s, interrupted: ctx.Err}
}

// need fails the check unless the file has n bytes at off.
func (l *lengthCheck) need(what string, off, n uint64) {
	if end := off + min(n, math.MaxUint64-off); l.err == nil && n > 0 && end > l.source.size {
		l.err = fault.New(fault.Corrupt, "%s is damaged or incomplete: it has %d bytes, but needs at least %d for its %s; copy it again",
			l.source, l.source.size, end, what)
	}
}

// read returns n bytes that the file must have at off. The caller limits n.
func (l *lengthCheck) read(what string, off, n uint64) header {
	if l.need(what, off, n); l.err != nil {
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

// table yields the index and the bytes of each entry of a table that the file must have at off.
func (l *lengthCheck) table(off, entries, width uint64) iter.Seq2[uint64, header] {
	return func(yield func(uint64, header) bool) {
		for i := uint64(0); i < entries && l.err == nil; {
			for entry := range slices.Chunk(l.read("tables", off+i*width, min(entries-i, tableReadEntries)*width), int(width)) {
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

// tables returns how many tables of a number of entries map the disk.
func (d division) tables(entries uint64) uint64 { return division{d.pieces(), entries}.pieces() }

func (l *lengthCheck) vdi() {
	const dataOffset, blockSize, blocksAllocated = 0x158, 0x178, 0x184
	h := l.read("header", 0, sectorBytes)
	l.need("data", 0, h.le32(dataOffset)+h.le32(blocksAllocated)*h.le32(blockSize))
}

func (l *lengthCheck) vpc() {
	const (
		headerOffset, currentSize, diskType = 16, 48, 60 // in the footer
		tableOffset, blockSize              = 16, 32     // in the header of a dynamic disk
		fixed, unallocated                  = 2, math.MaxUint32
	)
	footer := l.read("header", 0, sectorBytes) // a dynamic disk begins with a copy
	if !footer.has(0, vpcMagic) {
		footer = l.read("footer", l.source.size-sectorBytes, sectorBytes)
	}
	switch {
	case !footer.has(0, vpcMagic):
		l.need("footer", l.source.size, 1)
	case footer.be32(diskType) == fixed:
		l.need("data and footer", footer.be64(currentSize), sectorBytes)
	default:
		h := l.read("header", footer.be64(headerOffset), 2*sectorBytes)
		disk := division{footer.be64(currentSize), h.be32(blockSize)}
		bitmapSectors := division{disk.unit / sectorBytes, 8 * sectorBytes}.pieces()
		for i, entry := range l.table(h.be64(tableOffset), disk.pieces(), 4) {
			if sector := entry.be32(0); sector != unallocated {
				l.need("data", (sector+bitmapSectors)*sectorBytes, disk.bytesOf(i))
			}
		}
	}
}

func (l *lengthCheck) vhdx() {
	const (
		regionTable = 192 << 10
		// The first four bytes of their GUIDs tell these regions and metadata items apart.
		blockTable, metadata, fileParameters, diskSize = 0x2dc27766, 0x8b7ca206, 0xcaa16737, 0x2fa54224
		stateMask, present, flagsMask                  = 7, 6, 1<<20 - 1
		bytesPerBitmap                                 = sectorBytes << 23 // qemu-img reads no other size of sector
	)
	var tableAt, metadataAt uint64
	for _, region := range l.table(regionTable+16, l.read("header", regionTable, 16).le32(8), 32) {
		switch region.le32(0) {
		case blockTable:
			tableAt = region.le64(16)
		case metadata:
			metadataAt = region.le64(16)
		}
	}
	var disk division
	for _, item := range l.table(metadataAt+32, l.read("metadata", metadataAt, 32).le32(8)>>16, 32) {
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
	run := bytesPerBitmap / disk.unit // after so many blocks, the table has an entry for their bitmap
	for i, entry := range l.table(tableAt, disk.pieces()+disk.tables(run)-1, 8) {
		if e := entry.le64(0); e&stateMask == present && i%(run+1) != run {
			l.need("data", e&^flagsMask, disk.bytesOf(i-i/(run+1)))
		}
	}
}

func (l *lengthCheck) qed() {
	const clusterSize, tableClusters, l1Offset, diskSize, zeroCluster = 4, 8, 40, 48, 1
	h := l.read("header", 0, 64)
	disk := division{h.le64(diskSize), h.le32(clusterSize)}
	entries := h.le32(tableClusters) * disk.unit / 8
	for i, l1 := range l.table(h.le64(l1Offset), disk.tables(entries), 8) {
		if l1.le64(0) == 0 {
			continue
		}
		for _, l2 := range l.table(l1.le64(0), min(entries, disk.pieces()-i*entries), 8) {
			if at := l2.le64(0); at > zeroCluster {
				l.need("data", at, disk.unit) // qemu ignores a part of a cluster at the end of the file
			}
		}
	}
}

// partitionedBytes returns the least size of a raw disk according to its GPT or MBR, or zero if it has neither.
func (h header) partitionedBytes() (size uint64) {
	const backupHeader, partitions, bootable, protective = 32, 446, 0x80, 0xee
	if !h.has(sectorBytes-2, "\x55\xaa") {
		return 0
	}
	for p := range slices.Chunk(header(h.field(partitions, 64)), 16) {
		switch flags, kind := p[0], p[4]; {
		case flags&^bootable != 0: // the boot sector of a file system
			return 0
		case kind == protective && h.has(sectorBytes, "EFI PART"):
			return (h.le64(sectorBytes+backupHeader) + 1) * sectorBytes
		case kind != 0 && kind != protective:
			size = max(size, (p.le32(8)+p.le32(12))*sectorBytes)
		}
	}
	return size
}
