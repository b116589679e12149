// Package model records what guests and commands have done to each image, and so what a read of any copy may return.
// It does no I/O.
package model

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
)

// The model covers two areas of an image, in cells that a guest writes whole. The small cells are the first 256 KiB. Only
// an image of LargeImageBytes has the large ones, which are for writes that take several messages.
const (
	SectorBytes     = 512
	SmallCells      = 512
	LargeCells      = 16
	LargeCellBytes  = 64 << 10
	LargeImageBytes = largeOffset + LargeCells*LargeCellBytes

	largeOffset = 128 << 20
)

// Range is some adjacent cells of one area.
type Range struct{ First, Count int }

// Areas returns the cells that an image of a size has.
func Areas(size uint64) []Range {
	areas := []Range{{0, int(min(size/SectorBytes, SmallCells))}}
	if size >= LargeImageBytes {
		areas = append(areas, Range{SmallCells, LargeCells})
	}
	return areas
}

func (r Range) cellBytes() int {
	if r.First < SmallCells {
		return SectorBytes
	}
	return LargeCellBytes
}

// Offset returns where the range begins in an image.
func (r Range) Offset() uint64 {
	if r.First < SmallCells {
		return uint64(r.First) * SectorBytes
	}
	return largeOffset + uint64(r.First-SmallCells)*LargeCellBytes
}

// Bytes returns the length of the range.
func (r Range) Bytes() int { return r.Count * r.cellBytes() }

// Overlaps reports whether two ranges have a cell in common.
func (r Range) Overlaps(other Range) bool {
	return r.First < other.First+other.Count && other.First < r.First+r.Count
}

// Stamp is the number of the write that a cell holds. No two writes have the same, and zero stands for zeroes.
type Stamp uint32

const (
	garbage Stamp = math.MaxUint32 - iota // what no guest has written to this cell
	noImage
)

// Content is the state of an image. Cells beyond its size are zero.
type Content [SmallCells + LargeCells]Stamp

// Absent is the content of a name that no image has.
func Absent() Content { return Content{noImage} }

// wordOf returns what each eight bytes of a sector have: a stamp, and the sector's number in the image.
func wordOf(s Stamp, sector uint64) uint64 {
	if s == 0 {
		return 0
	}
	return uint64(s)<<32 | sector
}

// Encode returns the data of a write.
func Encode(r Range, s Stamp) []byte {
	data := make([]byte, r.Bytes())
	for at := 0; at < len(data); at += SectorBytes {
		sector := data[at:][:SectorBytes]
		binary.BigEndian.PutUint64(sector, wordOf(s, (r.Offset()+uint64(at))/SectorBytes))
		for filled := 8; filled < SectorBytes; filled *= 2 {
			copy(sector[filled:], sector[:filled])
		}
	}
	return data
}

// WithData returns the content that has this data in a range.
func (c Content) WithData(r Range, data []byte) Content {
	for at := 0; at < len(data); at += SectorBytes {
		sector, cell := data[at:][:SectorBytes], &c[r.First+at/r.cellBytes()]
		word := binary.BigEndian.Uint64(sector)
		if at%r.cellBytes() == 0 {
			*cell = Stamp(word >> 32)
		}
		uniform := bytes.Equal(sector[8:], sector[:SectorBytes-8])
		if !uniform || word != wordOf(*cell, (r.Offset()+uint64(at))/SectorBytes) {
			*cell = garbage
		}
	}
	return c
}

// With returns the content after a write.
func (c Content) With(r Range, s Stamp) Content {
	for i := range r.Count {
		c[r.First+i] = s
	}
	return c
}

// Resized returns the content after a resize.
func (c Content) Resized(size uint64) (resized Content) {
	for _, r := range Areas(size) {
		copy(resized[r.First:], c[r.First:][:r.Count])
	}
	return resized
}

// BytesNewerThan counts the bytes for which another content has only an earlier write. Zeroes have no age, and do not count.
func (c Content) BytesNewerThan(other Content) (count int) {
	for i, s := range c {
		if other[i] != 0 && other[i] < s {
			count += Range{i, 1}.Bytes()
		}
	}
	return count
}

// Runs lists all stamps, each with the cell at which it begins.
func (c Content) Runs() (text string) {
	for i, s := range c {
		if i == 0 || s != c[i-1] {
			text += fmt.Sprintf(" %d:#%d", i, s)
		}
	}
	return text
}

func (c Content) String() string {
	switch newest := slices.Max(c[:]); newest {
	case 0:
		return "only zeroes"
	case noImage:
		return "no image"
	case garbage:
		return fmt.Sprintf("garbage in cell %d", slices.Index(c[:], garbage))
	default:
		return fmt.Sprintf("writes up to #%d", newest)
	}
}
