package repo

import (
	"encoding/base64"
	"encoding/binary"
	"math"
	"sort"
)

// Overlay is how an image at a moment differs from the one in its base, whose lists it has.
type Overlay struct {
	Base     string   `json:"base"`      // an ID
	BaseSize uint64   `json:"base_size"` // of the image there; all after that is zeroes, unless an extent has it
	Packs    []string `json:"packs"`
	Extents  Extents  `json:"extents"`
}

// Extent is a range of an image that a pack has, or that is zeroes.
type Extent struct {
	From, To uint64
	Pack     uint32 // one more than its index in [Overlay].Packs; 0: zeroes
	At       uint32 // in the pack
}

// clip returns the part of an extent between two offsets. If there is none, its From is not below its To.
func (e Extent) clip(from, to uint64) Extent {
	if from > e.From {
		e.At += uint32(from - e.From)
		e.From = from
	}
	e.To = min(e.To, to)
	return e
}

// Extents ascend, and do not overlap.
type Extents []Extent

// From returns the extents that end after an offset.
func (all Extents) From(offset uint64) Extents {
	return all[sort.Search(len(all), func(i int) bool { return all[i].To > offset }):]
}

// MarshalText is compact, because there may be millions.
func (all Extents) MarshalText() ([]byte, error) {
	raw, err := binary.Append(nil, binary.LittleEndian, all)
	return base64.StdEncoding.AppendEncode(nil, raw), err
}

// UnmarshalText reads what MarshalText writes.
func (all *Extents) UnmarshalText(text []byte) error {
	raw, err := base64.StdEncoding.AppendDecode(nil, text)
	if err == nil {
		*all = make(Extents, len(raw)/binary.Size(Extent{}))
		_, err = binary.Decode(raw, binary.LittleEndian, *all)
	}
	return err
}

// flatten merges layers of extents into one sorted layer. Where extents overlap, the later layer wins.
func flatten(layers []Extents) Extents {
	switch len(layers) {
	case 0:
		return nil
	case 1:
		return layers[0]
	}

	// Flatten each half, and then fill the spaces between the upper half's extents from the lower half.
	below := flatten(layers[:len(layers)/2])
	above := flatten(layers[len(layers)/2:])
	out := make(Extents, 0, len(below)+len(above))
	showBelow := func(from, to uint64) {
		for ; len(below) > 0 && below[0].From < to; below = below[1:] {
			if e := below[0].clip(from, to); e.From < e.To {
				out = append(out, e)
			}
			if below[0].To > to { // the rest of this extent may show in a later space
				return
			}
		}
	}

	end := uint64(0)
	for _, e := range above {
		showBelow(end, e.From)
		out = append(out, e)
		end = e.To
	}
	showBelow(end, math.MaxUint64)
	return out
}

// stack is the layers of an image, from its base on.
type stack struct {
	base   Image // zero if nothing of it is left
	size   uint64
	layers []Extents // their packs are numbered across all images
}

// add applies to an image the parts of a segment's change that carry no data: the new size, the range at the end that
// was cleared, and the holes. The cleared range and the holes become layers of zeroes.
func (s *stack) add(size uint64, x imageIndex) {
	kept := size - min(size, x.Cleared)
	if kept == 0 {
		*s = stack{}
	} else if kept < s.size {
		s.layers = append(s.layers, Extents{{From: kept, To: s.size}}) // zeroes
	}
	s.size = size
	var holes Extents
	for offset, length := range x.Holes.all {
		holes = append(holes, Extent{From: offset, To: offset + length})
	}
	s.push(holes)
}

func (s *stack) push(layer Extents) {
	if len(layer) > 0 {
		s.layers = append(s.layers, layer)
	}
}

// fill completes the description of an image at a moment of a continuous backup, so that the image can be read. It
// gives the image the lists of chunks from the whole backup with the ID base, and an overlay of the ranges that have
// changed since. packs names the data objects of all images, to which the extents refer by number.
func (s *stack) fill(image *Image, base string, packs []string) {
	o := &Overlay{Base: base, BaseSize: s.base.Size, Extents: flatten(s.layers)}
	image.Overlay = o
	image.Lists = append([]string{}, s.base.Lists...)
	image.Bytes = s.base.Bytes

	// The overlay has only the packs that the image uses, so they get new numbers.
	numbers := map[uint32]uint32{} // by the number across all images
	for i, e := range o.Extents {
		if e.Pack == 0 { // the extent is zeroes; the numbers of packs begin at 1
			continue
		}
		if numbers[e.Pack] == 0 {
			o.Packs = append(o.Packs, packs[e.Pack-1])
			numbers[e.Pack] = uint32(len(o.Packs))
		}
		o.Extents[i].Pack = numbers[e.Pack]
		image.Bytes += e.To - e.From
	}
}
