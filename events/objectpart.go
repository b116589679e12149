package events

import "github.com/cespare/xxhash/v2"

// ObjectPartBytesMax is the most data that one part of an object carries.
const ObjectPartBytesMax = 512 << 10

const (
	objectPartKind = "object"
	// objectPartFields is the number of fields of a part. The first wire form ends before Layer, the second before Same,
	// and the third before Good. A part has the shortest form that suffices.
	objectPartFields       = 18
	thirdObjectPartFields  = 15
	secondObjectPartFields = 14
	firstObjectPartFields  = 12
)

// ObjectPart is one message of the reply to a request for an object's content. The object's data is the concatenation
// of its parts. Parts are not stored.
type ObjectPart struct {
	Image   ImageID // only in the first wire form, which has no layers
	Layer   uint32  // zero in the first wire form
	Index   uint64
	Version Position
	Part    uint32 // from 0
	Parts   uint32 // at least 1
	// AtLeast and AtMost bound the entries that the content reflects: all up to AtLeast, and none after AtMost.
	AtLeast, AtMost Position
	// Blocks, in part 0, has a bit for each block of the object, set when it is
	// allocated: 64-bit words, little-endian, the lowest bit first.
	Blocks []byte
	// Hidden, in part 0 and in the form of Blocks, has a bit for each block that reads as zeroes regardless of the layers
	// below.
	Hidden []byte
	Data   []byte // of the allocated blocks that are not in Same, packed
	// Same, in part 0 and in the form of Blocks, has a bit for each block that was left out because the requester already
	// has it.
	Same []byte
	// Good and Bad, in part 0 and in the form of Blocks, mark the blocks that have passed and failed their checksums at
	// the sender. The others are unproven. Expected has the checksum that each bad block should have, in order: 32 bits,
	// little-endian.
	Good, Bad, Expected []byte
}

// Encode returns the part of an object as a msgpack message, which ends with a checksum like a journal message.
// It writes the shortest form that holds the part's content.
func (p ObjectPart) Encode() []byte {
	const otherBytes = 128 // for the numbers, the headers and the checksum
	payload := len(p.Data) + len(p.Blocks) + len(p.Hidden) + len(p.Same) + len(p.Good) + len(p.Bad) + len(p.Expected)
	b := make([]byte, 0, payload+otherBytes)
	fields := p.fields()
	b = appendArray(b, fields)
	b = append(b, FormatVersion)
	b = appendString(b, objectPartKind)
	b = appendUint(b, uint64(p.Image))
	b = appendUint(b, p.Index)
	b = appendUint(b, uint64(p.Version))
	b = appendUint(b, uint64(p.Part))
	b = appendUint(b, uint64(p.Parts))
	b = appendUint(b, uint64(p.AtLeast))
	b = appendUint(b, uint64(p.AtMost))
	b = appendBin(b, p.Blocks)
	b = appendBin(b, p.Data)
	if p.Layer != 0 {
		b = appendUint(b, uint64(p.Layer))
		b = appendBin(b, p.Hidden)
	}
	if fields >= thirdObjectPartFields {
		b = appendBin(b, p.Same)
	}
	if fields == objectPartFields {
		b = appendBin(b, p.Good)
		b = appendBin(b, p.Bad)
		b = appendBin(b, p.Expected)
	}
	return appendUint64(b, xxhash.Sum64(b))
}

// fields returns how many fields the encoded part has. The message has four wire forms, each of which adds fields to
// the one before: the second adds Layer and Hidden, the third adds Same, and the fourth adds Good, Bad and Expected.
// fields chooses the shortest form that holds what is set. A part without a layer always has the first form.
func (p *ObjectPart) fields() int {
	switch {
	case p.Layer == 0:
		return firstObjectPartFields
	case p.Good != nil || p.Bad != nil || p.Expected != nil:
		return objectPartFields
	case p.Same != nil:
		return thirdObjectPartFields
	}
	return secondObjectPartFields
}

// DecodeObjectPart decodes a message that [ObjectPart.Encode] has made. It accepts all four wire forms, each of which
// adds fields to the one before, and leaves the missing fields zero. The result refers to the memory of msg. It returns
// [ErrCorrupt] for a malformed message or a wrong checksum, and [ErrFormat] for a newer format.
func DecodeObjectPart(msg []byte) (*ObjectPart, error) {
	fields := objectPartFields
	peek := reader{b: msg}
	switch n := peek.array(); n {
	case firstObjectPartFields, secondObjectPartFields, thirdObjectPartFields: // a shorter wire form
		fields = n
	}
	r, _, err := openJournalMessage(msg, objectPartKind, fields)
	if err != nil {
		return nil, err
	}

	p := &ObjectPart{
		Image:   ImageID(r.limited(1<<32-1, "an image's number")),
		Index:   r.uint(),
		Version: Position(r.uint()),
		Part:    uint32(r.limited(1<<16, "a part")),
		Parts:   uint32(r.limited(1<<16, "the parts")),
		AtLeast: Position(r.uint()),
		AtMost:  Position(r.uint()),
		Blocks:  r.bin(),
		Data:    r.bin(),
	}
	if fields != firstObjectPartFields {
		p.Layer = r.uint32("a layer's number")
		p.Hidden = r.bin()
		if r.err == nil && p.Layer == 0 {
			r.fail("a part is of no layer")
		}
	}
	if fields >= thirdObjectPartFields {
		p.Same = r.bin()
	}
	if fields == objectPartFields {
		p.Good = r.bin()
		p.Bad = r.bin()
		p.Expected = r.bin()
	}
	if r.err == nil && p.Part >= p.Parts {
		r.fail("a part has no place among the parts")
	}
	if err := r.finish(); err != nil {
		return nil, err
	}
	return p, nil
}
