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

// The model covers the first Blocks blocks of an image.
const (
	BlockBytes = 4096
	Blocks     = 64
)

// Stamp is the number of the write that a block holds. No two writes have the same, and zero stands for zeroes.
type Stamp uint32

const (
	garbage Stamp = math.MaxUint32 - iota // what no guest has written to this block
	noImage
)

// Content is the state of an image. Blocks beyond its size are zero.
type Content [Blocks]Stamp

// Absent is the content of a name that no image has.
func Absent() Content { return Content{noImage} }

// Encode returns the data of some blocks.
func (c Content) Encode(first, count int) (data []byte) {
	for i := first; i < first+count; i++ {
		var word uint64
		if c[i] != 0 {
			word = uint64(c[i])<<32 | uint64(i)
		}
		data = append(data, bytes.Repeat(binary.BigEndian.AppendUint64(nil, word), BlockBytes/8)...)
	}
	return data
}

// Decode returns the content of an image that begins with data.
func Decode(data []byte) (c Content) {
	for i := range len(data) / BlockBytes {
		block := data[i*BlockBytes:][:BlockBytes]
		word := binary.BigEndian.Uint64(block)
		c[i] = Stamp(word >> 32)
		if word != 0 && (c[i] == 0 || uint32(word) != uint32(i)) || !bytes.Equal(block[8:], block[:BlockBytes-8]) {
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
	clear(c[min(size/BlockBytes, Blocks):])
	return c
}

func (c Content) String() string {
	switch newest := slices.Max(c[:]); newest {
	case 0:
		return "only zeroes"
	case noImage:
		return "no image"
	case garbage:
		return fmt.Sprintf("garbage in block %d", slices.Index(c[:], garbage))
	default:
		return fmt.Sprintf("writes up to #%d", newest)
	}
}
