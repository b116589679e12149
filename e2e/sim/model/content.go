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

// The model covers the first Sectors sectors of an image.
const (
	SectorBytes = 512
	Sectors     = 512
)

// Stamp is the number of the write that a sector holds. No two writes have the same, and zero stands for zeroes.
type Stamp uint32

const (
	garbage Stamp = math.MaxUint32 - iota // what no guest has written to this sector
	noImage
)

// Content is the state of an image. Sectors beyond its size are zero.
type Content [Sectors]Stamp

// Absent is the content of a name that no image has.
func Absent() Content { return Content{noImage} }

// Encode returns the data of some sectors.
func (c Content) Encode(first, count int) (data []byte) {
	for i := first; i < first+count; i++ {
		var word uint64
		if c[i] != 0 {
			word = uint64(c[i])<<32 | uint64(i)
		}
		data = append(data, bytes.Repeat(binary.BigEndian.AppendUint64(nil, word), SectorBytes/8)...)
	}
	return data
}

// Decode returns the content of an image that begins with data.
func Decode(data []byte) (c Content) {
	for i := range len(data) / SectorBytes {
		sector := data[i*SectorBytes:][:SectorBytes]
		word := binary.BigEndian.Uint64(sector)
		c[i] = Stamp(word >> 32)
		if word != 0 && (c[i] == 0 || uint32(word) != uint32(i)) || !bytes.Equal(sector[8:], sector[:SectorBytes-8]) {
			c[i] = garbage
		}
	}
	return c
}

// With returns the content after a write.
func (c Content) With(first, count int, s Stamp) Content {
	for i := range count {
		c[first+i] = s
	}
	return c
}

// Resized returns the content after a resize.
func (c Content) Resized(size uint64) Content {
	clear(c[min(size/SectorBytes, Sectors):])
	return c
}

// Runs lists all stamps, each with the sector at which it begins.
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
		return fmt.Sprintf("garbage in sector %d", slices.Index(c[:], garbage))
	default:
		return fmt.Sprintf("writes up to #%d", newest)
	}
}
